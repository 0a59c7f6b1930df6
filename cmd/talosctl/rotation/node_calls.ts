/** The calls that a rotation makes to the nodes and to Kubernetes. */
import type { KeyName } from "$lib/config/mod.ts";
import { CA_STATUS_IDS, CaStatus, type CaStatusSpec } from "$lib/resources/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import type { Client } from "../client/client.ts";
import { NodesError } from "../client/errors.ts";
import { getSpec } from "../client/resources.ts";
import { KubeAccess } from "../kubernetes/access.ts";
import { awaitVerdict, readChanges } from "../nodes/config_verdict.ts";
import { readConfig, refusalText } from "../nodes/machine_configs.ts";
import type { Session } from "../session.ts";
import { type Login, withRemedy } from "./login.ts";
import type { TokenDeps } from "./tokens.ts";

/** Returns a function that prints a progress line and repeats it until there is a new one. */
export function progressOf({ out, heartbeat }: Session): (line: string) => void {
  return (line) => {
    out.text(out.withCluster(line));
    heartbeat.repeat(line);
  };
}

/** @param endpoint overrides the kubeconfig's API server address, unless it is empty */
export function depsOf(
  login: Login,
  nodes: readonly string[],
  { endpoint, timeoutMs }: { readonly endpoint: string; readonly timeoutMs: number },
): TokenDeps {
  return {
    configs: () =>
      Promise.all(
        nodes.map((node) =>
          login.callWithRetry(async (client) => ({ ...await readConfig(client.only(node)), node }))
            .catch((error) => Promise.reject(withRemedy(node, error)))
        ),
      ),
    async change(node, change) {
      const reference = await login.callWithRetry(async (client) => {
        const config = await readConfig(client.only(node));
        return await config.apply(change(config.text), { immediate: true, onReboot: false });
      });
      // After this change, the node may reject the credentials that sent it.
      const read = () => login.call((client) => readChanges(client.only(node)));
      const { signal } = login.session;
      const say = (line: string) => progressOf(login.session)(`${node}: ${line}`);
      if (reference) await awaitVerdict(reference, read, { timeoutMs, signal, say });
    },
    status: (node, section) => login.call((client) => statusOf(client.only(node), section)),
    restartKubelet: (node) => restart(login, node, "kubelet"),
    withKube: (work) =>
      login.call(async (client) => {
        using kube = new KubeAccess(client.withoutNodes(), endpoint);
        return await work(await kube.client());
      }),
  };
}

async function statusOf(client: Client, section: KeyName): Promise<CaStatusSpec> {
  const status = await getSpec(client, CaStatus, CA_STATUS_IDS[section]);
  if (!status) throw new NodesError(client.failures);
  return status;
}

export async function restart(login: Login, node: string, id: string): Promise<void> {
  await login.call((client) =>
    client.only(node).unary(MachineService.method.serviceRestart, { id })
  );
}

/**
 * Checks that etcd has exactly one member per control plane, and that each member sees a leader.
 * Any member that the rotation missed would be locked out.
 *
 * @param restarting a control plane to skip, because its member is about to be restarted
 */
export async function requireQuorum(
  login: Login,
  controlPlanes: readonly string[],
  restarting?: string,
): Promise<void> {
  const { etcdStatus, etcdMemberList } = MachineService.method;
  const fault = (why: string) => new Error(`Cannot rotate the etcd CA: ${why}`);
  for (const node of controlPlanes.filter((node) => node !== restarting)) {
    const [status, list] = await login.call(async (client) =>
      [
        (await client.only(node).unary(etcdStatus, {}))[0]?.message.memberStatus,
        (await client.only(node).unary(etcdMemberList, { queryLocal: true }))[0]?.message.members,
      ] as const
    ).catch((error) => {
      throw fault(`the etcd member on ${node} is not responding: ${refusalText(error)}`);
    });
    if (!status?.leader || status.isLearner) {
      throw fault(
        `the etcd member on ${node} is not healthy; see "talosctl -n ${node} service etcd"`,
      );
    }
    if (list?.length === controlPlanes.length) continue;
    throw fault(
      `the etcd members are ${list?.join(", ")}, but Kubernetes lists ${controlPlanes.length} ` +
        'control plane nodes; remove each lost member with "talosctl etcd remove-member NAME"',
    );
  }
}
