import { layoutTest } from "./testing.ts";
import { VSOCK } from "./vsock.ts";

layoutTest("struct sockaddr_vm", ["sys/socket.h", "linux/vm_sockets.h"], {
  "AF_VSOCK": VSOCK.AF_VSOCK,
  "SOCK_STREAM": VSOCK.SOCK_STREAM,
  "VMADDR_CID_ANY": VSOCK.CID_ANY,
  "sizeof(struct sockaddr_vm)": VSOCK.size,
  "offsetof(struct sockaddr_vm, svm_port)": VSOCK.port,
  "offsetof(struct sockaddr_vm, svm_cid)": VSOCK.cid,
});
