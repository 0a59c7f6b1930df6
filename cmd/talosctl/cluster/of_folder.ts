/** Finds the local cluster that `cluster create --blank` has written a folder for. */
import type { Folder } from "../folder/mod.ts";
import { findState } from "./state.ts";

/** Lets the containers of the cluster reach the ports of this host that the folder names. */
export async function openLocalPorts(folder: Folder): Promise<void> {
  if (!folder.data.localCluster) return;
  const directory = String(folder.data.localCluster);
  const state = await findState(directory);
  if (!state?.containers) return;
  const { Containers } = await import("./containers/processes.ts");
  const configs = folder.nodes.map((node) => folder.render(node).text);
  await new Containers(directory, state).updateNetwork(configs);
}
