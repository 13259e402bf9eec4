import { Sandbox } from "e2b";

const sandbox = await Sandbox.create({ timeoutMs: 600_000, allowInternetAccess: false });
await sandbox.files.write("answer.sh", "echo $((6 * 7))");
const result = await sandbox.commands.run("sh answer.sh");
console.log(result.stdout); // 42
await sandbox.kill();
