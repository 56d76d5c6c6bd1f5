// A fallback that uses only the v2 API, for an etcd behind kvd's proxy. It has no pagination,
// timestamps or metrics.
import { ApiError, ask, replaceApi } from "./api.js";
import { encodePath, query } from "./format.js";

const LARGE_BYTES = 4_000_000;
const NONE = "This information is not available from an etcd cluster.";

// Read a whole response, unless it is large and the user cancels.
async function textOf(reply, path) {
  const reader = reply.body.pipeThrough(new TextDecoderStream()).getReader();
  let text = "";
  let most = LARGE_BYTES;
  for (;;) {
    const { value, done } = await reader.read();
    if (done) return text;
    text += value;
    if (text.length < most) continue;
    most = Infinity;
    if (confirm(`${path} is large, and etcd cannot send it in pages. Load all of it?`)) continue;
    await reader.cancel();
    throw new ApiError(0, "large", `${path} is too large to list.`);
  }
}

async function read(path, params, options) {
  try {
    const reply = await ask(`../v2/keys${encodePath(path)}?${query(params)}`, options);
    const index = Number(reply.headers.get("X-Etcd-Index"));
    return { index, ...JSON.parse(await textOf(reply, path)) };
  } catch (error) {
    const { errorCode, message, cause = "" } = error.data ?? {};
    if (errorCode !== 100) throw error;
    throw new ApiError(404, "not-found", message, { nearest: cause.replace(/\/[^/]*$/, "") || "/" });
  }
}

const about = ({ key, dir = false, value, ttl, createdIndex, modifiedIndex, nodes = [] }) => ({
  path: key ?? "/",
  name: key?.split("/").pop(),
  dir,
  ttl,
  created: createdIndex,
  modified: modifiedIndex,
  ...(dir ? { count: nodes.length || null } : { value, text: true, size: new TextEncoder().encode(value).length }),
});

const endpoints = {
  async me() {
    const [version, self] = await Promise.all(["../version", "../v2/stats/self"].map(async (path) => (await ask(path)).json()));
    return { member: self.name, member_id: self.id, title: "", ui: "view", index: null, etcd_version: version.etcdserver, roots: ["v2"] };
  },
  async children({ of, match = "" }, options) {
    const { index, node } = await read(of, { sorted: true }, options);
    const children = (node.nodes ?? []).map(about).filter(({ name }) => name.includes(match));
    return { path: of, count: children.length, index, more: false, children };
  },
  // There is no history, so events start when the page loads.
  events: async () => ({ changes: [], more: false, busiest: [], back: [] }),
  async key({ path, quorum }, options) {
    const { index, node } = await read(path, { quorum }, options);
    return { ...about(node), path, index, asked_majority: Boolean(quorum) };
  },
};

function kindOf(action, before) {
  if (action === "expire") return "expired";
  if (/delete/i.test(action)) return "deleted";
  return before ? "set" : "created";
}

// Emulate the stream with a v2 watch.
async function follow(name, { below, key }, on, signal) {
  if (name !== "stream") throw new ApiError(404, "not-found", "Search is not available with etcd. Enter a full path.");
  let { index } = await read("/", {}, { signal });
  on.open();
  while (!signal.aborted) {
    const alive = setInterval(on.any, 10_000);
    const params = { wait: true, recursive: true, waitIndex: index + 1 };
    const told = await read(below ?? key ?? "/", params, { signal }).finally(() => clearInterval(alive));
    const { action, node, prevNode } = told;
    index = node.modifiedIndex;
    const change = { index, root: "v2", time: Date.now(), action, kind: kindOf(action, prevNode), path: node.key, dir: Boolean(node.dir), old: prevNode?.value, new: node.value, text: true, ttl: node.ttl };
    if (node.key === key) on.key(change);
    if (below) on.changes({ index, changes: [change], count: 1, missed: 0 });
    on.figures({ index });
  }
}

replaceApi({
  api(name, params, options) {
    if (!endpoints[name]) throw new ApiError(404, "not-found", NONE);
    return endpoints[name](params, options);
  },
  readEvents: follow,
});
