/** Where a node serves KubePrism, its balancer for the Kubernetes API. */
import type { MachineConfig } from "./schema/document.ts";

const DEFAULT_PORT = 7445;

/** Returns the port, or undefined if KubePrism is off. */
export function kubePrismPort({ machine, cluster }: MachineConfig): number | undefined {
  const { enabled, port } = machine.features?.kubePrism ?? {};
  if (enabled === false) return undefined;
  if (port) return port;
  // Files from before KubePrism may use its port for something else.
  const { controlPlane, apiServer } = cluster;
  const used = [machine.metrics?.port, controlPlane.localAPIServerPort];
  used.push(Number(apiServer?.extraArgs?.["secure-port"]));
  return enabled || !used.includes(DEFAULT_PORT) ? DEFAULT_PORT : undefined;
}

/** Returns the URL for clients on the node, or undefined if KubePrism is off. */
export function kubePrismUrl(config: MachineConfig | undefined): string | undefined {
  const port = config && kubePrismPort(config);
  return port === undefined ? undefined : `https://127.0.0.1:${port}`;
}
