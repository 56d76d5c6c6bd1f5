// The registry of screens. Each screen is a module that calls `registerScreen`.

export const screens = [];

// name: the route after "#/". title: shown in the header. hotkey: pressed after "g". component:
// gets `route`, `me`, `status` (the latest cluster status, or null) and `allowed` (whether editing is
// enabled). keys: [[key, description]].
export const registerScreen = (screen) => screens.push(screen);
