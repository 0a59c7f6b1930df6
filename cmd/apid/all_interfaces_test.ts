import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";
import { lacksProgram, output, testUnless } from "$ffi/testing.ts";
import { tempDir } from "$lib/files/mod.ts";
import { allInterfaces } from "$lib/grpc/mod.ts";

/** Replaces socket() with a version that rejects AF_INET6, like a kernel without IPv6. */
const WITHOUT_IPV6 = `
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <sys/socket.h>
int socket(int family, int type, int protocol) {
  if (family == AF_INET6) { errno = EAFNOSUPPORT; return -1; }
  return ((int (*)(int, int, int))dlsym(RTLD_NEXT, "socket"))(family, type, protocol);
}`;

const CHILD = `
import { allInterfaces } from ${JSON.stringify(import.meta.resolve("../../lib/grpc/mod.ts"))};
const hostname = allInterfaces();
using listener = Deno.listen({ hostname, port: 0 });
using _ = await Deno.connect({ hostname: "127.0.0.1", port: listener.addr.port });
console.log(hostname);`;

testUnless(
  lacksProgram("cc"),
  "allInterfaces() returns the IPv4 wildcard address on a kernel without IPv6",
  async () => {
    assert.equal(allInterfaces(), "::");
    await using folder = await tempDir();
    await Deno.writeTextFile(`${folder.path}/socket.c`, WITHOUT_IPV6);
    await Deno.writeTextFile(`${folder.path}/child.ts`, CHILD);
    await output("cc", [
      "-shared",
      "-fPIC",
      "-o",
      `${folder.path}/socket.so`,
      `${folder.path}/socket.c`,
    ]);
    const config = fileURLToPath(new URL("../../deno.json", import.meta.url));
    const deno = [Deno.execPath(), "run", "-A", "--quiet", "--no-check", "--config", config];
    const args = [`LD_PRELOAD=${folder.path}/socket.so`, ...deno, `${folder.path}/child.ts`];
    assert.equal((await output("env", args)).trim(), "0.0.0.0");
  },
);
