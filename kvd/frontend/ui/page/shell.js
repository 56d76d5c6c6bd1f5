// The registry of screens. Each screen is a module that calls `registerScreen`.
export * from "./parts.js";
export * from "./format.js";
export { api, download, stream } from "./api.js";
export { Diff, Value } from "./value.js";

export const screens = [];

// name: the route after "#/". title: shown in the header. hotkey: pressed after "g". component:
// gets `route`, `me`, `figures` (latest metrics, or null) and `allowed` (whether editing is
// enabled). keys: [[key, description]].
export const registerScreen = (screen) => screens.push(screen);
