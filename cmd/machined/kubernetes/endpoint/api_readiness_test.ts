// @isolated It runs a real API server, which would hold up a group.
import assert from "node:assert/strict";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import { testsWith } from "$lib/etcd/testing.ts";
import { putControlPlane } from "../../testing.ts";
import { RealControlPlane } from "../testing.ts";
import { ApiReadiness, checkReadyAt } from "./api_readiness.ts";

testsWith("etcd", "kube-apiserver")(
  "checkReadyAt() accepts only a ready API server of this cluster, and findBetter() needs one",
  async () => {
    await using plane = await RealControlPlane.start();
    const { signal } = new AbortController();
    const check = (target = plane.api) => checkReadyAt("127.0.0.1", target, signal);
    await check();
    await assert.rejects(check({ ...plane.api, ca: plane.etcd.ca.crt }), /certificate|issuer/i);
    await using world = new ControllerHarness([]);
    await putControlPlane(world);
    using readiness = new ApiReadiness(world.state, { local: async () => plane.etcdClient() });
    await plane.stopApiServer(0);
    await assert.rejects(check(), /ECONNREFUSED/);
    assert.equal(await readiness.findBetter(signal), undefined);
  },
);
