// The Keys screen: the tree, and the details of the open key or directory.

import { useEntry } from "../../data/entry.js";
import { useExpiringEntry } from "../../data/keys.js";
import { nameText } from "../../lib/names.js";
import { positiveInteger, topOf } from "../../lib/paths.js";
import { html, useLayoutEffect, useState, useTimer } from "../../lib/preact.js";
import { Icon } from "../../widgets/controls.js";
import { Name } from "../../widgets/name.js";
import { ManualRefresh } from "../../widgets/status.js";
import { About } from "./about.js";
import { useV3History } from "./history.js";
import { Panel } from "./panel.js";
import { Tree } from "./tree.js";
import { isSamePlace, placeId, useKeyTree } from "./tree-model.js";

const TYPING_MS = 250;

function NameFilter({ directory: { root, path, match = "" }, onChange }) {
  const [text, setText] = useState(match);
  useLayoutEffect(() => setText(match), [match]);
  const typingTimer = useTimer(() => onChange(text), TYPING_MS);
  const onInput = (event) => {
    setText(event.target.value);
    typingTimer.restart();
  };
  const label =
    path === topOf(root) ? "Filter by name" : `Filter ${nameText(path)} by name`;
  return html`
    <label class="field">
      <${Icon} name="sieve" />
      <input
        value=${text}
        placeholder=${label}
        aria-label=${label}
        onInput=${onInput}
      />
    </label>`;
}

/**
 * The ages of the tree's large directories, except for the one that the panel lists.
 */
function LargeDirectories({ rows, listed }) {
  const pages = new Set(rows.map((row) => row.query));
  return [...pages]
    .filter((query) => query?.isManual && !isSamePlace(query.data, listed))
    .map((query) => {
      const subject = html`<${Name} text=${query.data.path} />`;
      return html`<${ManualRefresh} query=${query} subject=${subject} />`;
    });
}

function Keys({ route, me, canEdit }) {
  const { entry, query, v2History, readWithQuorum } = useEntry(route.root, route.path);
  const v3History = useV3History(entry, positiveInteger(route.params.rev));
  const { rows, directory, setOpen, setMatch } = useKeyTree(me.roots, route, entry);
  const expiring = useExpiringEntry(entry);
  const listed = entry?.kind === "directory" ? directory : null;
  return html`
    <main class="screen" id="keys" aria-label="Keys">
      <div class="tree">
        <div class="head">
          <${NameFilter}
            key=${placeId(directory)}
            directory=${directory}
            onChange=${setMatch}
          />
          <${LargeDirectories} rows=${rows} listed=${listed} />
        </div>
        <${Tree} rows=${rows} selected=${route} setOpen=${setOpen} />
      </div>
      <${Panel}
        key=${placeId(route)}
        root=${route.root}
        path=${route.path}
        entry=${entry}
        expiring=${expiring}
        query=${query}
        history=${v3History ?? v2History}
        directory=${directory}
        me=${me}
        canEdit=${canEdit}
      />
      <${About}
        entry=${entry}
        expiring=${expiring}
        member=${me.member}
        onQuorumRead=${readWithQuorum}
      />
    </main>`;
}

/** The Screen for "#/keys" and "#/v3". */
export const keysScreen = {
  name: "keys",
  title: "Keys",
  hotkey: "k",
  component: Keys,
  keys: [
    ["j k", "move in the tree"],
    ["← →", "collapse or expand"],
    ["Enter", "open"],
    ["u", "go to the parent"],
    ["h", "history"],
    ["w", "watch"],
    ["y", "copy the path"],
    ["e", "edit (if enabled)"],
  ],
};
