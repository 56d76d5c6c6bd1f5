// What screens are built from. A screen is a module that calls `registerScreen`.
export * from "./parts.js";
export * from "./format.js";
export { api, download, stream } from "./api.js";
export { Diff, Value } from "./value.js";

export const screens = [];

// name: the word behind "#/". title: in the bar. hotkey: behind "g". component: gets `route`, `me`,
// `figures` (newest of the stream, or null), `allowed` (whether changes are). keys: [[key, what it does]].
export const registerScreen = (screen) => screens.push(screen);
