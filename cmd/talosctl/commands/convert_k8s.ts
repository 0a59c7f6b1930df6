import { flag } from "$lib/cli/mod.ts";
import type { Kind } from "$lib/cosi/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { getSpecs } from "../client/resources.ts";
import { command, type Session } from "../session.ts";

const BootstrapStatus: Kind<{ readonly selfHostedControlPlane?: unknown } | null> = {
  namespace: "runtime",
  type: "BootstrapStatuses.v1alpha1.talos.dev",
};

export const convertK8sCommand = command({
  description: `Check whether the control plane is still self-hosted

Older Talos releases created self-hosted control planes instead of static pods. This command only
reports which kind each node runs. To convert one, use talosctl 0.9.`,
  flags: {
    endpoint: flag.string("ignored; accepted for compatibility with Talos 0.9"),
    force: flag.boolean("ignored; accepted for compatibility with Talos 0.9"),
    removeInitializedKey: flag.boolean(
      "delete the etcd key that marks the control plane as self-hosted",
      {
        hidden: true,
      },
    ),
  },
  async run({ removeInitializedKey }, session: Session) {
    const client = await session.client();
    if (removeInitializedKey) {
      await client.unary(MachineService.method.removeBootkubeInitializedKey, {});
      return;
    }
    const selfHosted: string[] = [];
    for (const { node, spec } of await getSpecs(client, BootstrapStatus, "control-plane")) {
      const value = spec?.selfHostedControlPlane === true;
      session.out.line(`${node}: current self-hosted status: ${value}`);
      if (value) selfHosted.push(node);
    }
    if (selfHosted.length > 0) {
      throw new Error(
        `Cannot convert the self-hosted control plane on ${selfHosted.join(", ")}: ` +
          'run "talosctl convert-k8s" from Talos 0.9 before upgrading to this release',
      );
    }
    session.out.line("nothing to convert: the control plane runs from static pods");
  },
});
