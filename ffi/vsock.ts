/**
 * Stream sockets to the hypervisor (vsock(7)).
 *
 * @module
 */
import type { Fd } from "./fd.ts";
import { checkUnless, libc } from "./libc.ts";
import { openSocket } from "./socket.ts";

const c = libc({
  // int bind(int fd, const struct sockaddr *addr, socklen_t addrlen)
  bind: { parameters: ["i32", "buffer", "u32"], result: "i32" },
  // int connect(int fd, const struct sockaddr *addr, socklen_t addrlen)
  connect: { parameters: ["i32", "buffer", "u32"], result: "i32" },
});

/** Constants of vsock(7), and the size and offsets of struct sockaddr_vm. */
export const VSOCK = {
  AF_VSOCK: 40,
  SOCK_STREAM: 1,
  CID_ANY: 0xffff_ffff,
  size: 16,
  port: 4,
  cid: 8,
} as const;

const LAST_PRIVILEGED_PORT = 1023;

/**
 * Starts to connect a non-blocking socket. It becomes writable when that has succeeded or failed.
 * Its own port is a privileged one, which VMware can be configured to require.
 *
 * @throws {SyscallError} EAFNOSUPPORT, ENODEV …
 */
export function connectVsock({ cid, port }: { readonly cid: number; readonly port: number }): Fd {
  using stack = new DisposableStack();
  const fd = stack.use(openSocket(VSOCK.AF_VSOCK, VSOCK.SOCK_STREAM, 0, `vsock ${cid}:${port}`));
  // The port of a closed connection stays in use for some seconds.
  for (let own = LAST_PRIVILEGED_PORT; own > 0; own--) {
    const result = c.symbols.bind(fd.number, sockaddr(VSOCK.CID_ANY, own), VSOCK.size);
    if (checkUnless(["EADDRINUSE"], "bind", result, fd.subject) !== undefined) break;
  }
  const result = c.symbols.connect(fd.number, sockaddr(cid, port), VSOCK.size);
  checkUnless(["EINPROGRESS"], "connect", result, fd.subject);
  stack.move();
  return fd;
}

function sockaddr(cid: number, port: number): DataView<ArrayBuffer> {
  const view = new DataView(new ArrayBuffer(VSOCK.size));
  view.setUint16(0, VSOCK.AF_VSOCK, true);
  view.setUint32(VSOCK.port, port, true);
  view.setUint32(VSOCK.cid, cid, true);
  return view;
}
