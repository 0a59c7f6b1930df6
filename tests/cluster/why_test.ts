/** `talosctl why` on one node without Kubernetes. The folder failures has the other causes. */
import assert from "node:assert/strict";
import { IMAGES } from "$lib/config/mod.ts";
import { createCa, hoursMs } from "$lib/pki/mod.ts";
import type { ProblemCode } from "$lib/problems/mod.ts";
import { base64 } from "$lib/text/mod.ts";
import { NODE_IDS } from "../../cmd/talosctl/cluster/containers/root_filesystem.ts";
import { at, type Behavior, bootWith, expectCause, HostServer, inside, set, why } from "./_why.ts";
import { ContainerCluster, containerTest } from "./containers.ts";

const NODE = "10.0.2.15";

containerTest(
  "why names the cause of failed pulls, a full disk and a node that is off",
  async () => {
    const request = { kind: "ecdsa-p256", now: new Date(Date.now() - hoursMs(200)) } as const;
    const ca = await createCa({ ...request, subject: { commonName: "registry" } });
    const other = await createCa({ ...request, subject: { commonName: "other" } });
    await using registry = new HostServer();
    const moved = (image: string) => image.replace(/^[^/]+/, registry.host).replace(/@.*/, "");
    await using cluster = await ContainerCluster.create({
      name: "why",
      kubernetes: false,
      patch: [
        registry.patch,
        set("/machine/registries", {
          config: { [registry.host]: { tls: { ca: base64(ca.crt) } } },
        }),
        set("/machine/kubelet/image", moved(IMAGES.kubelet)),
        set("/cluster/etcd/image", moved(IMAGES.etcd)),
      ],
    });
    const pulls: readonly (readonly [ProblemCode, Behavior | undefined])[] = [
      ["image.unreachable", undefined],
      ["image.notFound", { ca, status: 404 }],
      ["image.denied", { ca, status: 403 }],
      ["image.registryError", { ca, status: 500 }],
      ["image.rateLimited", { ca, status: 429 }],
      ["image.noTls", {}],
      ["image.untrusted", { ca: other }],
      ["image.wrongName", { ca, name: "elsewhere.test" }],
      ["image.certificateExpired", { ca, hours: -100 }],
    ];
    for (const [code, behavior] of pulls) {
      if (behavior) await registry.behave(behavior);
      await Promise.all(
        ["kubelet", "etcd"].map((id) => cluster.talosctl(NODE, "service", id, "restart")),
      );
      await expectCause(cluster, NODE, code);
    }

    const probed = await cluster.user.run([
      ...at(cluster, NODE),
      "probe",
      `https://${registry.host}`,
    ]);
    assert.equal(probed.code, 2, probed.stderr);
    assert.match(
      probed.stdout,
      /mtu +ok +packets of 1500 bytes get through\n.* tcp +ok .*\n.* tls +FAILED /,
    );

    const reader = `${cluster.user.home}/reader`;
    await cluster.talosctl(NODE, "config", "new", reader, "--roles", "os:reader");
    const { code, stdout } = await cluster.user.run([
      "--talosconfig",
      reader,
      ...at(cluster, NODE),
      "why",
    ]);
    assert.equal(code, 2);
    assert.match(
      stdout,
      /\[image\.certificateExpired\]\n[^]*Changes: +boot, [^]*Effects: +\w+ is down\n/,
    );
    assert.match(
      await cluster.console(NODE),
      /problem image\.certificateExpired\/\S+: Cannot pull/,
    );

    const directory = cluster.path(NODE, "var");
    await bootWith(cluster, NODE, [], async () => {
      await expectCause(cluster, NODE, "node.unreachable");
      const options = `size=64M,mode=0755,uid=${NODE_IDS.first},gid=${NODE_IDS.first}`;
      await inside(cluster, "mount", "-t", "tmpfs", "-o", options, "tmpfs", directory);
      await inside(cluster, "fallocate", "-l", "61M", `${directory}/filler`);
    });
    await expectCause(cluster, NODE, "disk.full");

    await cluster.talosctl(NODE, "reset", "--wait=false", "--graceful=false", "--reboot");
    const insecure = ["--insecure", "-n", cluster.node(NODE).address];
    await expectCause(cluster, NODE, "config.missing", insecure);
    assert.equal((await why(cluster, ...insecure)).nodes.length, 1);
  },
  { kubernetes: false },
);
