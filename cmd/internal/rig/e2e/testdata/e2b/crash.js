// Without an argument, this writes to a new sandbox, and prints its ID. With the ID, it prints what the sandbox has kept.
// With the ID and the processes of its node, it kills those, and checks that no call takes the sandbox for deleted.
import assert from "node:assert/strict";
import { Sandbox } from "e2b";

const [id, ...processes] = process.argv.slice(2);
const requestTimeoutMs = 300_000;
if (id && processes.length > 0) {
  const sandbox = await Sandbox.connect(id, { requestTimeoutMs });
  const running = await sandbox.commands.run("sleep 1d", { background: true, timeoutMs: 0 });
  for (const pid of processes) process.kill(Number(pid), "SIGKILL");
  const mayReturn = { name: "SandboxError", message: /may return/ };
  await assert.rejects(running.wait(), mayReturn);
  await assert.rejects(sandbox.commands.run("true"), mayReturn);
  await assert.rejects(sandbox.files.read("new/folder/note"), mayReturn);
  await assert.rejects(sandbox.files.exists("new"), mayReturn);
  assert.equal(await sandbox.isRunning(), false);
} else if (id) {
  const sandbox = await Sandbox.connect(id, { requestTimeoutMs });
  console.log(await sandbox.files.read("new/folder/note", { requestTimeoutMs }));
} else {
  const sandbox = await Sandbox.create({ requestTimeoutMs, timeoutMs: 900_000 });
  await sandbox.files.write("new/folder/note", "kept");
  console.log(sandbox.sandboxId);
}
