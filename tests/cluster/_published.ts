/** Objects and patches for the tests of node ports, host ports and the host paths of pods. */
import assert from "node:assert/strict";
import { allow } from "./_cases.ts";
import { type Shop, type ShopObject, shopObject, webServer, workload } from "./_shop.ts";
import { eventually } from "./containers.ts";

/** Returns a Service that publishes the application, unless `spec` selects other pods. */
export function nodePortService(name: string, nodePort: number, spec = {}): ShopObject {
  const ports = [{ port: 80, targetPort: 8080, nodePort }];
  return shopObject("v1", "Service", name, {
    spec: { type: "NodePort", selector: { app: "web" }, ports, ...spec },
  });
}

export const HOST_PORT_SERVER = workload("edge-proxy", {
  kind: "DaemonSet",
  script: webServer("8080"),
  container: { ports: [{ containerPort: 8080, hostPort: 8085 }] },
});

/** Returns a DaemonSet that mounts a path of its node, and never reads it. */
export function mounting(name: string, hostPath: object, subPath = ""): ShopObject {
  return workload(name, {
    kind: "DaemonSet",
    pod: { volumes: [{ name: "host", hostPath }] },
    container: { volumeMounts: [{ name: "host", mountPath: "/host", subPath }] },
  });
}

/** Returns a firewall with the ports that a worker itself needs, and these further rules. */
export function workerFirewall(...more: object[]): object {
  const rules = [allow("tcp", ["10250", "50000"]), allow("udp", ["4789"]), ...more]
    .map((rule, index) => ({ name: `rule-${index}`, ...rule }));
  return { machine: { network: { firewall: { ingress: "block", rules } } } };
}

/** Waits until each `address:port` accepts a connection from outside of the cluster. */
export function untilAnswering(
  { cluster }: Shop,
  places: readonly string[],
  limitMs = 60_000,
): Promise<void> {
  return eventually(async () => {
    for (const place of places) {
      const connect = `exec 3<>/dev/tcp/${place.replace(":", "/")}`;
      const { code } = await cluster.inNetwork(["timeout", "3", "bash", "-c", connect]);
      assert.equal(code, 0, `${place} does not answer`);
    }
  }, limitMs);
}
