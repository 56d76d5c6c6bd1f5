// The key tree: a cache of paginated directory listings, and its rows.

import { forEachLimited } from "../../data/http.js";
import { stores } from "../../data/keys.js";
import { leaseTimes } from "../../data/v3.js";
import { childOf, parentOf, topOf } from "../../lib/paths.js";
import { useEffect, useLayoutEffect, useState } from "../../lib/preact.js";
import { isOutdated } from "../../widgets/status.js";

export const DEEP = 100; // A key may have half a million levels.
const UNFOLDED_ROWS = 24;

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
