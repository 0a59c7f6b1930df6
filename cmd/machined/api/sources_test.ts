import assert from "node:assert/strict";
import { machineStatus, type StatusFacts, volumeStatuses } from "./sources.ts";

const IDLE: StatusFacts = {
  inMaintenance: false,
  activities: [],
  services: [],
  pods: [],
  isOnTrial: false,
};

for (
  const [facts, stage, unmet] of [
    [{}, "running", []],
    [{ activities: [undefined, "drain"] }, "running", []],
    [{ activities: ["reset", "reboot"] }, "resetting", []],
    [{ activities: ["initialize"], inMaintenance: true, services: ["cri"] }, "maintenance", []],
    [{ activities: ["boot"], services: ["etcd"] }, "booting", ["services"]],
    [{ pods: ["kube-scheduler"], isOnTrial: true }, "running", ["staticPods", "release"]],
    [{ symptom: "no default gateway is responding" }, "running", ["configuration"]],
  ] as const
) {
  Deno.test(`machineStatus() is ${stage} for ${JSON.stringify(facts)}`, () => {
    const { stage: actual, status } = machineStatus({ ...IDLE, ...facts });
    const names = status.unmetConditions.map(({ name }) => name);
    assert.deepEqual([actual, status.ready, names], [stage, unmet.length === 0, unmet]);
  });
}

Deno.test("volumeStatuses() lists the node's volumes, as ready only when mounted", () => {
  const devices = [
    { name: "sda", sizeBytes: 7e9 },
    { name: "sda3", sizeBytes: 100 << 20, volumeName: "STATE" },
    { name: "sda4", sizeBytes: 6e9, volumeName: "EPHEMERAL" },
  ];
  assert.deepEqual(volumeStatuses(devices, ["/var"]), {
    STATE: { phase: "located", location: "/dev/sda3", size: 100 << 20, prettySize: "105 MB" },
    EPHEMERAL: { phase: "ready", location: "/dev/sda4", size: 6e9, prettySize: "6.0 GB" },
  });
});
