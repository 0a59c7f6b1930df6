/**
 * A simulated cloud. It is in a network namespace without a way out, so that no request can reach
 * the metadata service of a cloud in which the tests themselves run.
 */
import { Fd } from "$ffi/fd.ts";
import { enterNamespace, output, unshareThread } from "$ffi/testing.ts";
import { MACHINE, metadataServer, type Offer } from "$lib/platform/testing.ts";

const { address, gateway, publicAddress } = MACHINE;

/** The device for QEMU's `-netdev tap`. */
export const TAP = "tap0";

/** The machine's public address is on no interface, as in most clouds. */
const SETUP = `set -e
ip link set lo up
ip address add 169.254.169.254/32 dev lo
ip address add 168.63.129.16/32 dev lo
ip tuntap add ${TAP} mode tap
ip address add ${gateway}/24 dev ${TAP}
ip link set ${TAP} up
ip route add default dev ${TAP}
nft 'table ip nat { chain output { type nat hook output priority -100;
  ip daddr ${publicAddress} dnat to ${address}; }; }'`;

/** The network of a cloud. This thread and its child processes are in it until its end. */
export class CloudNetwork implements AsyncDisposable {
  /** What the server of `serve()` answers. */
  offer: Offer = {};
  /** The bodies of the POST requests to that server. */
  readonly posted: string[] = [];
  readonly #stack = new AsyncDisposableStack();

  static async enter(): Promise<CloudNetwork> {
    const network = new CloudNetwork();
    const former = network.#stack.use(Fd.open("/proc/thread-self/ns/net"));
    unshareThread("NEWNET");
    network.#stack.defer(() => enterNamespace(`/proc/self/fd/${former.number}`));
    // Stop before anything is changed if programs do not start in the new namespace.
    const addresses = await output("ip", ["-brief", "address", "show", "up"]);
    if (addresses !== "") throw new Error(`Cannot isolate the cloud: it has ${addresses}`);
    await output("sh", ["-c", SETUP]);
    return network;
  }

  /** Starts a metadata server on all addresses. */
  serve(offer: Offer): void {
    this.offer = offer;
    this.#stack.use(Deno.serve(
      { hostname: "0.0.0.0", port: 80, onListen() {} },
      (request) => metadataServer(this.offer, this.posted)(request),
    ));
  }

  /** Starts a DHCP server, which gives the machine no name. */
  serveDhcp(): void {
    this.start("/usr/sbin/dnsmasq", [
      ...["--no-daemon", "--conf-file=/dev/null", "--port=0", "--leasefile-ro", "--no-ping"],
      `--dhcp-range=${address},${address},255.255.255.0`,
    ]);
  }

  /** Starts a program, which ends with the network. */
  start(program: string, args: string[]): void {
    const child = new Deno.Command(program, { args, stdout: "null", stderr: "null" }).spawn();
    this.#stack.use(child);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#stack.disposeAsync();
  }
}
