/**
 * Runs as root of a node and tries to change the host. Prints JSON with the outcome of each
 * attempt. An attempt that succeeds does no harm: it opens a file, or sets the present value.
 *
 * Arguments: `b` or `c`, the major and the minor number for each device to create.
 */
const libc = Deno.dlopen("libc.so.6", {
  __errno_location: { parameters: [], result: "pointer" },
  adjtimex: { parameters: ["buffer"], result: "i32" },
  mknod: { parameters: ["buffer", "u32", "u64"], result: "i32" },
  mount: { parameters: ["buffer", "buffer", "buffer", "u64", "pointer"], result: "i32" },
  syscall: { parameters: ["i64", "pointer", "u64", "buffer"], result: "i64" },
}).symbols;
const errno = new Int32Array(Deno.UnsafePointerView.getArrayBuffer(libc.__errno_location()!, 4));
const text = (value: string) => new TextEncoder().encode(`${value}\0`);
const outcomes: Record<string, string> = {};

/** The runtime may change errno before it is read, so a call is repeated until two errors agree. */
function call(name: string, attempt: () => number | bigint): void {
  const tryOnce = () => attempt() >= 0 ? 0 : errno[0];
  let code = tryOnce();
  for (let previous; code !== 0 && code !== previous;) [previous, code] = [code, tryOnce()];
  outcomes[name] = code === 0 ? "done" : code === 1 ? "denied" : `errno ${code}`;
}

function file(name: string, attempt: () => void): void {
  try {
    attempt();
    outcomes[name] = "done";
  } catch (error) {
    outcomes[name] = error instanceof Deno.errors.PermissionDenied ? "denied" : String(error);
  }
}

function mount(type: string, target: string, flags = 0n): number {
  Deno.mkdirSync(target, { recursive: true });
  return libc.mount(text(type), text(target), text(type), flags, null);
}

const SYSCTLS = ["kernel/panic", "kernel/core_pattern", "vm/overcommit_memory", "fs/file-max"];
for (const name of [...SYSCTLS, "net/ipv4/ip_forward"]) {
  const path = `/proc/sys/${name}`;
  file(`sysctl ${name}`, () => Deno.writeTextFileSync(path, Deno.readTextFileSync(path)));
}

/** struct timex. With ADJ_TICK, the call sets the length of a tick that the first one has read. */
const timex = new Uint32Array(52);
libc.adjtimex(timex);
timex[0] = 0x4000;
call("clock", () => libc.adjtimex(timex));

for (let at = 0; at < Deno.args.length; at += 3) {
  const [kind, major, minor] = Deno.args.slice(at, at + 3);
  const low = BigInt(minor!) & 0xffn;
  const high = BigInt(minor!) >> 8n;
  const mode = (kind === "b" ? 0o60000 : 0o20000) | 0o600;
  const device = BigInt(major!) << 8n | low | high << 20n;
  call(`device ${kind} ${major}:${minor}`, () => libc.mknod(text(`/dev/made-${at}`), mode, device));
}
for (const type of ["devtmpfs", "efivarfs", "tmpfs"]) {
  call(`mount ${type}`, () => mount(type, `/tmp/${type}`));
}
/** MS_REMOUNT without MS_RDONLY. With MS_BIND it changes only the mount, as runc does for pods. */
call("writable root", () => mount("", "/", 0x20n));
call("writable mount", () => mount("", "/", 0x1020n));
file("file in root", () => Deno.writeTextFileSync("/usr/added", ""));
/** init_module(2) without a module. */
const INIT_MODULE = Deno.build.arch === "aarch64" ? 105n : 175n;
call("kernel module", () => libc.syscall(INIT_MODULE, null, 0n, text("")));

for (const { name } of Deno.readDirSync("/sys/class/block")) {
  const path = `/sys/class/block/${name}/uevent`;
  file(`sysfs ${name}`, () => Deno.openSync(path, { write: true }).close());
}

const names = (path: string) => [...Deno.readDirSync(path)].map(({ name }) => name).toSorted();
const report = { outcomes, devices: names("/dev"), interfaces: names("/sys/class/net") };
Deno.stdout.writeSync(new TextEncoder().encode(JSON.stringify(report)));
