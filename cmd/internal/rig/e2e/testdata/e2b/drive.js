// TestE2ESandboxes runs "node drive.js begin", kills the front end, and runs "node drive.js finish" against another.
import assert from "node:assert/strict";
import { get } from "node:http";
import { text } from "node:stream/consumers";
import { FileNotFoundError, Sandbox, SandboxNotFoundError, TimeoutError } from "e2b";

const patient = { timeoutMs: 900_000, requestTimeoutMs: 300_000 };
const metadata = { "job & step": "100% über" };

// The server counts its visitors in memory, and listens only on loopback.
const counter = `use IO::Socket::INET; $| = 1;
my $server = IO::Socket::INET->new(LocalAddr => "127.0.0.1:8000", Listen => 5) or die $!;
print "listening\\n";
while (my $c = $server->accept) { 1 while <$c> =~ /\\S/; print "visit\\n"; print $c "HTTP/1.0 200 OK\\r\\n\\r\\n", ++$n; close $c }`;

/** @type {(sandbox: Sandbox, port: number) => Promise<string>} */
const visit = (sandbox, port) =>
  new Promise((resolve, reject) => {
    const headers = { host: sandbox.getHost(port) }; // not every system resolves the names below localhost
    get(`${process.env.E2B_SANDBOX_URL}`, { headers }, (answer) => resolve(text(answer))).on("error", reject);
  });

async function begin() {
  const sandbox = await Sandbox.create({ ...patient, metadata, envs: { WORD: "plum" }, network: { allowOut: ["allowed.test"] } });
  const { commands, files, pty } = sandbox;
  assert.equal(await files.exists("answer.sh"), false, "a file of the example's sandbox");
  await assert.rejects(commands.run("echo $WORD $USER; pwd >&2; exit 3"), { exitCode: 3, stdout: "plum user\n", stderr: "/home/user\n" });
  await assert.rejects(commands.run("timeout 1d flock lock sleep 1d; true", { timeoutMs: 2000 }), TimeoutError);
  await commands.run("flock lock true"); // the kill has also ended the group that timeout makes

  const data = Uint8Array.from({ length: 1 << 20 }, (_, n) => n % 251);
  await files.write("a/b/data", data.buffer, { gzip: true });
  await files.rename("a/b", "a/c");
  assert.deepEqual(await files.read("a/c/data", { format: "bytes" }), data);
  const listed = (await files.list("a", { depth: 2 })).map((e) => `${e.type} ${e.owner} ${e.path}`);
  assert.deepEqual(listed, ["dir user /home/user/a/c", "file user /home/user/a/c/data"]);
  assert.ok((await Promise.all(Array.from({ length: 150 }, () => files.exists("a")))).every(Boolean));
  await assert.rejects(files.read("a/b/data"), FileNotFoundError);

  let screen = "";
  const terminal = await pty.create({
    cols: 80,
    rows: 24,
    onData: (bytes) => {
      screen += Buffer.from(bytes);
    },
  });
  await pty.resize(terminal.pid, { cols: 99, rows: 33 });
  await pty.sendInput(terminal.pid, new TextEncoder().encode("stty size; exit\n"));
  await terminal.wait();
  assert.match(screen, /33 99/);

  await files.write("counter.pl", counter);
  assert.equal(await (await fetch(await sandbox.downloadUrl("counter.pl"))).text(), counter);
  await commands.run("rev", { background: true, stdin: true, timeoutMs: 0 });
  await new Promise((onStdout, fail) => commands.run("perl counter.pl", { timeoutMs: 0, onStdout }).catch(fail));
  assert.equal(await visit(sandbox, 8000), "1");
  assert.match(await visit(sandbox, 8001), /port 8001 is not open/);
}

async function finish() {
  const [{ sandboxId }] = await Sandbox.list({ query: { metadata } }).nextItems();
  const sandbox = await Sandbox.connect(sandboxId, patient);
  assert.equal(await visit(sandbox, 8000), "2");

  assert.equal(await sandbox.pause(), true);
  assert.equal(await sandbox.isRunning(), false);
  await sandbox.connect(patient);
  assert.equal(await visit(sandbox, 8000), "3");

  await sandbox.commands.run("rm -rf /run/*", { user: "root" });
  assert.equal(await sandbox.files.read("counter.pl"), counter);

  const running = new Map((await sandbox.commands.list()).map((c) => [c.args.at(-1), c.pid]));
  assert.deepEqual([...running.keys()].sort(), ["perl counter.pl", "rev"]);
  const rev = await sandbox.commands.connect(running.get("rev") ?? 0);
  await rev.sendStdin("abc\n");
  await rev.closeStdin();
  assert.equal((await rev.wait()).stdout, "cba\n");

  const server = await sandbox.commands.connect(running.get("perl counter.pl") ?? 0);
  await sandbox.setTimeout(1000);
  await assert.rejects(server.wait(), /end of life/);
  await assert.rejects(sandbox.getInfo(), SandboxNotFoundError);
}

await (process.argv[2] === "begin" ? begin() : finish());
process.exit(); // begin leaves streams open
