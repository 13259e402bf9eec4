// Without an argument, this pauses a new sandbox with copies, and prints its ID. With the ID, it prints what the sandbox has kept.
import { Sandbox } from "e2b";

const [id, requestTimeoutMs] = [process.argv[2], 300_000];
if (id) {
  const sandbox = await Sandbox.connect(id, { requestTimeoutMs });
  console.log((await sandbox.commands.run("echo $(<note) $WORD")).stdout);
} else {
  const sandbox = await Sandbox.create({ requestTimeoutMs, metadata: { "formation.replicate": "sync" }, envs: { WORD: "plum" } });
  await sandbox.files.write("note", "kept");
  await sandbox.pause();
  console.log(sandbox.sandboxId);
}
