// Without an argument, this writes to a new sandbox, and prints its ID. With the ID, it prints what the sandbox has kept.
import { Sandbox } from "e2b";

const [id, requestTimeoutMs] = [process.argv[2], 300_000];
if (id) {
  const sandbox = await Sandbox.connect(id, { requestTimeoutMs });
  console.log(await sandbox.files.read("new/folder/note", { requestTimeoutMs }));
} else {
  const sandbox = await Sandbox.create({ requestTimeoutMs, timeoutMs: 900_000 });
  await sandbox.files.write("new/folder/note", "kept");
  console.log(sandbox.sandboxId);
}
