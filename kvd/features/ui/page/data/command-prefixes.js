// The prefixes that the commands on the screens name, for a user who cannot read all.

import { textOf } from "../lib/bytes.js";
import { prefixRange, rangeOf, readableParts } from "./v3.js";

const COMMAND_PREFIXES_MAX = 3;

/**
 * Return the prefixes to show in commands for the keys with the prefix `below`. These
 * are the first few that the user may read in full, since kvctl does not clip a range.
 */
export const commandPrefixes = (below) =>
  readableParts(rangeOf({ below }))
    // No key is empty, so a grant from "\0" starts at the first key.
    .map(([start, end]) => [start === "\0" ? "" : start, end])
    .filter(([start, end]) => end === prefixRange(start)[1])
    .slice(0, COMMAND_PREFIXES_MAX)
    .map(([start]) => textOf(start));
