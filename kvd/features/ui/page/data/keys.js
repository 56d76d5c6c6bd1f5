// The two key spaces, read through their public APIs. Each store has these functions:
//
//   list(path, {start, match})  one page of a directory: {children, next, index}. `next` is the
//                               `start` of the following page, or null. It sorts like `child.sort`.
//   details(child)              v3 only: the count or the value, which `list` leaves out
//   entry(path, {quorum})       a key with its value, or a directory with its count
//   names()                     yields arrays of all readable paths
//   history(path, index, known) v3 only: a key's changes up to a revision
//   watch(path, options, on)    one attempt to watch; see `follow`
//   readable()                  what the user may read: [{path, label}]

import { v2 } from "./v2.js";
import { v3 } from "./v3.js";

export const stores = { v2, v3 };
