// The key tree: a cache of paginated directory listings, and its rows.
import { forEachLimited } from "./api.js";
import {
  childOf,
  format,
  go,
  html,
  Icon,
  link,
  parentOf,
  stores,
  topOf,
  useEffect,
  useKeys,
  useLayoutEffect,
  useNow,
  useState,
  useWindow,
} from "./shell.js";
import { leaseTimes } from "./v3.js";

export const DEEP = 100; // A key may have half a million levels.
const UNFOLDED_ROWS = 24;
const ROW_PX = 25;

// Entries are a store's children plus `root` and `path`. An opened directory has `children`, and
// `next` if more of them follow. In v3, a directory's `count` includes all nested keys.
export class KeyTree {
  constructor(roots) {
    this.directories = new Map();
    this.tops = roots.map((root) =>
      Object.assign(this.directory(root, topOf(root)), { name: root }),
    );
    this.listeners = new Set();
    this.rows = [];
  }

  directory(root, path) {
    const id = root + path;
    if (!this.directories.has(id))
      this.directories.set(id, { root, path, dir: true, open: false, match: "" });
    return this.directories.get(id);
  }

  subscribe(listener) {
    this.listeners.add(listener);
    return () => this.listeners.delete(listener);
  }

  changed() {
    this.rows = [];
    const add = (directory, level) => {
      const { children = [], next } = directory;
      children.forEach((entry, at) => {
        this.rows.push({ entry, level, at, count: next ? -1 : children.length });
        if (entry.open) add(entry, level + 1);
      });
      if (next) this.rows.push({ directory, next, level });
    };
    if (this.tops.length === 1) add(this.tops[0], 0);
    else
      this.tops.forEach((entry, at) => {
        this.rows.push({ entry, level: 0, at, count: this.tops.length });
        if (entry.open) add(entry, 1);
      });
    for (const listener of [...this.listeners]) listener();
  }

  // Load the page of children that begins at `start`, and keep those of other pages.
  async load(directory, start = "") {
    if (directory.loading) return directory.loading;
    const { root, path, match } = directory;
    const started = Date.now();
    const fetchPage = async () => {
      try {
        const page = await stores[root].list(path, { start, match });
        if (match !== directory.match) return;
        const at = Date.now();
        const old = directory.children ?? [];
        const unchanged = new Map(
          old.filter(({ modified }) => modified).map((entry) => [entry.sort, entry]),
        );
        const loaded = page.children.map((child) => {
          const full = childOf(root, path, child);
          const known = unchanged.get(child.sort);
          if (known && known.modified === child.modified) return known;
          return Object.assign(child.dir ? this.directory(root, full) : {}, child, {
            root,
            path: full,
            at,
            detailed: false,
          });
        });
        const behind = page.next ? old.filter(({ sort }) => sort >= page.next) : [];
        const children = [
          ...old.filter(({ sort }) => sort < start),
          ...loaded,
          ...behind,
        ];
        Object.assign(directory, {
          children,
          next: behind.length ? directory.next : page.next,
          index: page.index,
          problem: null,
        });
        if (!match && root === "v2") directory.count = children.length;
      } catch (problem) {
        Object.assign(directory, { problem, next: null });
      }
      // A listing that took long is reloaded less often.
      directory.staleAt = Date.now() + Math.max(2000, 20 * (Date.now() - started));
    };
    directory.loading = fetchPage();
    await directory.loading;
    directory.loading = null;
    if (match !== directory.match) return this.load(directory);
    return this.changed();
  }

  // Fetch the counts and values of visible entries. v3 cannot limit a response's size, so a listing
  // has only names.
  async loadDetails(entries) {
    const wanted = entries
      .filter(({ root, detailed }) => stores[root].details && !detailed)
      .slice(0, 12);
    if (this.detailing || !wanted.length) return;
    this.detailing = true;
    await forEachLimited(wanted, async (entry) => {
      Object.assign(entry, await stores[entry.root].details(entry).catch(() => ({})), {
        detailed: true,
      });
    });
    this.detailing = false;
    this.changed();
  }

  narrow(directory, match) {
    Object.assign(directory, { match, children: undefined, next: null });
    return this.load(directory);
  }

  // The first directory below the top that offers more than one subdirectory.
  firstBranch(root) {
    let directory = this.directory(root, topOf(root));
    while (
      !directory.match &&
      !directory.next &&
      directory.children?.length === 1 &&
      directory.children[0].open
    )
      [directory] = directory.children;
    return directory;
  }

  // Open directories, top first, while they fit on a screen. In v2, where a listing may be a large
  // download, open only those without siblings.
  async unfold(top) {
    const queue = [top];
    for (const directory of queue) {
      if (!directory.children) await this.load(directory);
      const { children = [], root } = directory;
      const isOnly =
        directory === top ||
        this.directory(root, parentOf(root, directory.path)).children?.length === 1;
      if (!isOnly && this.rows.length + children.length > UNFOLDED_ROWS) continue;
      this.toggle(directory, true);
      const inner =
        root === "v3" || children.length === 1 ? children.filter(({ dir }) => dir) : [];
      queue.push(...inner.slice(0, UNFOLDED_ROWS - queue.length));
    }
  }

  toggle(directory, open = !directory.open) {
    directory.open = open;
    if (open && !directory.children) return this.load(directory);
    return this.changed();
  }

  // Open the directories above a path.
  async reveal(root, path) {
    if (path.split("/").length > DEEP) return;
    if (path === topOf(root)) return this.unfold(this.directory(root, path));
    const above = [];
    for (let at = path; at !== topOf(root); ) above.unshift((at = parentOf(root, at)));
    for (const [level, at] of above.entries()) {
      const directory = this.directory(root, at);
      await this.toggle(directory, true);
      const next = above[level + 1] ?? path;
      const isThere = () =>
        directory.next || directory.children?.some((entry) => entry.path === next);
      if (!directory.problem && !isThere()) await this.load(directory);
      if (!isThere()) return;
    }
  }

  // Fetch an entry's TTL again, or reload its directory if it has no lease that is still alive.
  async refresh(entry) {
    if (entry.lease && entry.ttl > 0) {
      if (Date.now() < entry.retryAt) return;
      entry.retryAt = Date.now() + 1000;
      Object.assign(entry, await leaseTimes(entry.lease));
      this.changed();
      return;
    }
    const directory = this.directory(entry.root, parentOf(entry.root, entry.path));
    if (Date.now() < directory.staleAt) return;
    if (entry.lease) Object.assign(entry, { detailed: false, ttl: null });
    this.load(directory, entry.lease ? entry.sort : "");
  }
}

// Re-render when the tree changes.
export function useTree(tree) {
  const [, render] = useState(0);
  useLayoutEffect(() => tree.subscribe(() => render((count) => count + 1)), [tree]);
}

const remaining = ({ ttl, at }, now) => ttl - (now - at) / 1000;
export const lifetime = (entry, now) =>
  entry.ttl == null
    ? ""
    : format.duration(Math.max(0, Math.round(remaining(entry, now))));

// No watch reports a renewal, so a countdown is trusted only for a quarter of its time.
export const isOutdated = ({ ttl, at }, now) =>
  ttl != null && (now - at) / 1000 > Math.max(1, ttl / 4);

// Load the rows that become visible, and keep their TTLs current.
export function useLoading(tree, rows, now) {
  useEffect(() => {
    for (const row of rows) {
      // Effects run late, so the page that this row stands for may have arrived already.
      if (row.directory)
        row.next === row.directory.next && tree.load(row.directory, row.next);
      else if (isOutdated(row.entry, now)) tree.refresh(row.entry);
    }
    tree.loadDetails(rows.map(({ entry }) => entry).filter(Boolean));
  });
}

const label = ({ root, path, name }) => (path === topOf(root) ? root : name || "/");

function Row({ row, id, here, active, now, onClick }) {
  const { entry, level } = row;
  const style = { "--level": level };
  if (!entry) {
    return html`<li role="none" style=${style}>
      <span class="leaf" /><span class="dim">Loading…</span>
    </li>`;
  }
  const { dir, open, value, text, count } = entry;
  return html`<li
    id=${id}
    role="treeitem"
    class=${active ? "active" : ""}
    aria-level=${level + 1}
    aria-setsize=${row.count}
    aria-posinset=${row.at + 1}
    aria-selected=${here}
    aria-expanded=${dir ? Boolean(open) : null}
    style=${style}
    onClick=${onClick}
  >
    ${dir ? html`<${Icon} name="twist" class=${open ? "twist open" : "twist"} />` : html`<span class="leaf" />`}
    <span class=${dir ? "dir" : "name"}>${label(entry)}</span>
    <span class="peek">${dir || text !== false ? value : "binary"}</span>
    <span class=${dir ? "end" : "end ttl"}>${dir ? format.number(count) : lifetime(entry, now)}</span>
  </li>`;
}

export function Tree({ tree, route }) {
  useTree(tree);
  const now = useNow();
  const { rows } = tree;
  const [list, first, last] = useWindow(rows.length, ROW_PX);
  const [cursor, setCursor] = useState(null);
  const same = (entry, other) =>
    entry?.root === other?.root && entry?.path === other?.path;
  const isHere = ({ entry }) => same(entry, route);
  const at = cursor
    ? rows.findIndex(({ entry }) => same(entry, cursor) && entry.dir === cursor.dir)
    : -1;
  const shown = rows.slice(first, last);
  useLoading(tree, shown, now);

  const see = (index) => {
    const scroller = list.current.parentElement;
    const top = index * ROW_PX;
    if (top < scroller.scrollTop) scroller.scrollTop = top;
    else if (top + 2 * ROW_PX > scroller.scrollTop + scroller.clientHeight)
      scroller.scrollTop = top + 2 * ROW_PX - scroller.clientHeight;
  };
  const move = (index) => {
    const next = Math.max(0, Math.min(rows.length - 1, index));
    if (!rows[next]?.entry) return;
    setCursor(rows[next].entry);
    see(next);
    list.current.focus({ preventScroll: true });
  };
  // Keyboard navigation starts at the open key.
  useLayoutEffect(() => {
    const index = rows.findIndex(isHere);
    if (index < 0) return;
    setCursor(rows[index].entry);
    see(index);
  }, [route.root, route.path, rows.some(isHere)]);

  const enter = ({ root, path }) => go(link.keys(root, path));
  const click = (entry) => (event) => {
    const twist = event.target.closest(".twist");
    if (entry.dir)
      tree.toggle(
        entry,
        twist || (entry.root === route.root && entry.path === route.path)
          ? !entry.open
          : true,
      );
    if (!twist) enter(entry);
  };
  const press = (event) => {
    const { entry, level } = rows[at] ?? {};
    const above = () =>
      rows.findLastIndex((row, index) => index < at && row.level < level);
    const actions = {
      ArrowDown: () => move(at + 1),
      ArrowUp: () => move(at - 1),
      Home: () => move(0),
      End: () => move(rows.length - 1),
      ArrowRight: () => entry?.dir && (entry.open ? move(at + 1) : tree.toggle(entry)),
      ArrowLeft: () =>
        entry?.open ? tree.toggle(entry) : above() >= 0 && move(above()),
      Enter: () => entry && enter(entry),
    };
    if (!actions[event.key] || event.altKey || event.ctrlKey || event.metaKey) return;
    event.preventDefault();
    actions[event.key]();
  };
  useKeys({ j: () => move(at + 1), k: () => move(Math.max(0, at - 1)) });

  const space = {
    paddingTop: `${first * ROW_PX}px`,
    paddingBottom: `${(rows.length - last) * ROW_PX + 10}px`,
  };
  return html`<div class="scroll">
    <ul
      role="tree"
      aria-label="Keys"
      tabindex="0"
      ref=${list}
      style=${space}
      aria-activedescendant=${at >= first && at < last ? `row-${at}` : null}
      onKeyDown=${press}
    >
      ${shown.map(
        (row, index) => html`<${Row}
          key=${row.entry ? row.entry.root + row.entry.path + (row.entry.dir ? "/" : "") : `more ${row.directory.root}${row.directory.path}`}
          id=${`row-${first + index}`}
          row=${row}
          here=${isHere(row)}
          active=${first + index === at}
          now=${now}
          onClick=${row.entry && click(row.entry)}
        />`,
      )}
    </ul>
  </div>`;
}
