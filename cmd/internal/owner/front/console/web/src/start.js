// Opens the session first, so that the swarm arrives while the browser draws the shell.
import { followSwarm } from "./core/live.js";
import { openSession, sessionState } from "./core/session.js";
import { showConsole } from "./main.js";

// Browser tests call actions with this, as a stale page would.
export { openSocket } from "./core/calls.js";

let unfollow = () => {};
sessionState.follow(() => {
  unfollow();
  unfollow = sessionState.value === "open" ? followSwarm() : () => {};
});
openSession();
showConsole();
