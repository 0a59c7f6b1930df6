import assert from "node:assert/strict";
import {
  advance,
  type DhcpEffect,
  type DhcpEvent,
  type DhcpResponse,
  type DhcpState,
  IDLE,
  type Lease,
  leaseRoutes,
  type LeaseSeconds,
  leaseTimes,
} from "./dhcp_state.ts";

const SERVER = "10.5.0.1";
const ADDRESS = "10.5.0.50";

/** Runs the state machine with a simulated clock and records its effects. */
class World {
  state: DhcpState = IDLE;
  nowMs = 0;
  effects: DhcpEffect[] = [];
  #seed = 1;

  random = (): number => {
    this.#seed = (Math.imul(this.#seed, 1664525) + 1013904223) >>> 0;
    return this.#seed / 2 ** 32;
  };

  /** Handles an event and returns the effects. */
  on(event: DhcpEvent): DhcpEffect[] {
    const { state, effects } = advance(this.state, event, this);
    this.state = state;
    this.effects.push(...effects);
    return [...effects];
  }

  /** Advances the clock to the next timer event. */
  wake(): DhcpEffect[] {
    this.nowMs = Math.max(this.nowMs, this.state.wakeMs);
    return this.on({ type: "timer" });
  }

  offer(xid = this.xid): DhcpEffect[] {
    return this.#respond({ type: "offer", xid, address: ADDRESS, server: SERVER });
  }

  grant(seconds: LeaseSeconds = { leaseSeconds: 3600 }, xid = this.xid): DhcpEffect[] {
    const lease = { ...LEASE, ...leaseTimes(seconds, this.nowMs) };
    return this.#respond({ type: "grant", xid, lease });
  }

  refuse(server?: string): DhcpEffect[] {
    return this.#respond({ type: "refusal", xid: this.xid, ...(server ? { server } : {}) });
  }

  forget(server: string): DhcpEffect[] {
    return this.#respond({ type: "forgotten", xid: this.xid, server });
  }

  #respond(response: DhcpResponse): DhcpEffect[] {
    return this.on({ type: "response", response });
  }

  get name(): string {
    return this.state.name;
  }

  get xid(): number {
    return "xid" in this.state ? this.state.xid : -1;
  }

  bind(seconds?: LeaseSeconds): DhcpEffect[] {
    this.on({ type: "start" });
    this.offer();
    return [...this.grant(seconds), ...this.wake()];
  }

  get address(): string | undefined {
    const last = this.effects.findLast((effect) => effect.type === "lease");
    return last?.type === "lease" ? last.lease?.address : undefined;
  }
}

const LEASE: Lease = {
  address: ADDRESS,
  prefix: 24,
  server: SERVER,
  routers: [],
  routes: [],
  dns: [],
  domains: [],
  ...leaseTimes({ leaseSeconds: 3600 }, 0),
};

/** Returns the sent messages without transaction ID and time. */
function sent(effects: readonly DhcpEffect[]) {
  return effects.flatMap((effect) => {
    if (effect.type !== "send") return [];
    const { xid: _xid, secs: _secs, ...request } = effect.message;
    return [request];
  });
}

Deno.test("advance() discovers, requests the offered address and is bound", () => {
  const world = new World();
  assert.deepEqual(sent(world.on({ type: "start" })), [{ kind: "discover" }]);
  const first = world.xid;
  const requests = sent(world.offer());
  assert.deepEqual(requests, [{ kind: "request", address: ADDRESS, server: SERVER }]);
  assert.equal(world.xid, first);
  assert.ok(first >= 0 && first < 2 ** 24, "DHCPv6 has room for 24 bits");
  assert.deepEqual(world.grant(), [{ type: "check", address: ADDRESS }]);
  assert.equal(world.address, undefined, "another client may have leased it");
  world.wake();
  assert.equal(world.nowMs, 300);
  assert.equal(world.address, ADDRESS);
  assert.deepEqual([world.name, world.state.wakeMs], ["bound", 1_800_000]);
});

Deno.test("advance() discovers forever with growing delays, and reports once that no server responds", () => {
  const world = new World();
  world.on({ type: "start" });
  const gaps: number[] = [];
  for (let tries = 0; tries < 200; tries++) {
    const before = world.nowMs;
    assert.equal(sent(world.wake()).length, 1);
    gaps.push(world.nowMs - before);
  }
  const longest = (at: number) => at < 16 ? 4_000 : 32_000;
  assert.ok(gaps.every((gap, at) => gap >= 0.75 * Math.min(1_000 * 2 ** at, longest(at))));
  assert.ok(gaps.every((gap) => gap <= 40_000));
  assert.ok(new Set(gaps.slice(10).map(Math.round)).size > 100, "the delays have no jitter");
  const unanswered = world.effects.findIndex(({ type }) => type === "unanswered");
  assert.equal(world.effects.filter(({ type }) => type === "unanswered").length, 1);
  assert.equal(unanswered, 4);
});

Deno.test("advance() asks again within 5 s after a switch port with spanning tree forwards its messages", () => {
  for (let seed = 0; seed < 50; seed++) {
    const world = new World();
    for (let skip = 0; skip < seed; skip++) world.random();
    world.on({ type: "start" });
    do world.wake(); while (world.nowMs < 30_000);
    assert.ok(world.nowMs <= 35_000, `${world.nowMs} ms`);
  }
});

Deno.test("advance() gives up the first attempts within ten seconds", () => {
  for (let seed = 0; seed < 50; seed++) {
    const world = new World();
    for (let skip = 0; skip < seed; skip++) world.random();
    world.on({ type: "start" });
    while (!world.wake().some(({ type }) => type === "unanswered"));
    assert.ok(world.nowMs < 10_000, `${world.nowMs} ms`);
  }
});

Deno.test("advance() accepts an offer that arrives after five minutes", () => {
  const world = new World();
  world.on({ type: "start" });
  while (world.nowMs < 300_000) world.wake();
  world.offer();
  world.grant();
  world.wake();
  assert.equal(world.address, ADDRESS);
});

Deno.test("advance() declines an address used by another host and restarts after ten seconds", () => {
  const world = new World();
  world.on({ type: "start" });
  world.offer();
  world.grant();
  assert.deepEqual(sent(world.on({ type: "conflict" })), [
    { kind: "decline", address: ADDRESS, server: SERVER },
  ]);
  assert.equal(world.address, undefined);
  assert.deepEqual(sent(world.wake()), [{ kind: "discover" }]);
  assert.ok(world.nowMs >= 10_000 && world.nowMs <= 15_000);
  assert.deepEqual(world.on({ type: "conflict" }), [], "nothing is being checked");
});

Deno.test("advance() declines an address when a conflict appears later", () => {
  const world = new World();
  world.bind();
  const effects = world.on({ type: "conflict" });
  assert.deepEqual(sent(effects), [{ kind: "decline", address: ADDRESS, server: SERVER }]);
  assert.equal(world.address, undefined);
  assert.ok(world.state.wakeMs - world.nowMs >= 10_000);
});

Deno.test("advance() restarts when the offering server stops responding", () => {
  const world = new World();
  world.on({ type: "start" });
  world.offer();
  const first = world.xid;
  for (let tries = 0; tries < 4; tries++) world.wake();
  assert.equal(world.name, "selecting");
  assert.notEqual(world.xid, first);
});

Deno.test("advance() waits before it restarts after a refusal", () => {
  const world = new World();
  world.on({ type: "start" });
  world.offer();
  assert.deepEqual(world.refuse("10.5.0.9"), []);
  assert.equal(world.name, "requesting");
  world.refuse(SERVER);
  assert.equal(world.name, "idle");
  assert.ok(world.state.wakeMs - world.nowMs >= 1_500);
  assert.deepEqual(sent(world.wake()), [{ kind: "discover" }]);
});

Deno.test("advance() ignores responses to other clients and unexpected ones", () => {
  const world = new World();
  world.on({ type: "start" });
  assert.deepEqual(world.offer(world.xid ^ 1), []);
  assert.deepEqual(world.grant(), []);
  assert.deepEqual(world.refuse(), []);
  world.offer();
  assert.deepEqual(world.offer(), []);
  assert.deepEqual(world.grant(undefined, world.xid ^ 1), []);
  assert.equal(world.address, undefined);
});

Deno.test("advance() renews at half of the lease time with the same server", () => {
  const world = new World();
  world.bind();
  const requests = sent(world.wake());
  assert.equal(world.nowMs, 1_800_000);
  assert.deepEqual(requests, [{ kind: "renew", address: ADDRESS, server: SERVER }]);
  world.grant();
  assert.equal(world.name, "bound");
  assert.equal(world.state.wakeMs, world.nowMs + 1_800_000);
});

Deno.test("advance() asks any server after T2, and drops the address when the lease expires", () => {
  const world = new World();
  world.bind();
  const names: string[] = [];
  while (world.address !== undefined) {
    const effects = world.wake();
    names.push(world.name);
    if (world.name === "rebinding") assert.equal(sent(effects)[0]?.kind, "rebind");
  }
  assert.equal(world.nowMs, 3_600_000);
  assert.deepEqual([...new Set(names)], ["renewing", "rebinding", "selecting"]);
  assert.ok(names.length > 6 && names.length < 40, `${names.length} tries`);
});

Deno.test("advance() drops the address at once when its own server refuses renewal, but not when another does", () => {
  const world = new World();
  world.bind();
  world.wake();
  world.refuse("10.5.0.9");
  assert.deepEqual([world.name, world.address], ["renewing", ADDRESS]);
  world.refuse(SERVER);
  assert.equal(world.address, undefined);
  assert.equal(world.name, "idle");
});

Deno.test("advance() requests the address again from a server that lost it, and keeps using it", () => {
  const other = "10.5.0.2";
  for (const end of ["granted", "refused", "forgotten"]) {
    const world = new World();
    world.bind();
    world.wake();
    const first = world.xid;
    const requests = sent(world.forget(other));
    assert.deepEqual(requests, [{ kind: "request", address: ADDRESS, server: other }]);
    assert.notEqual(world.xid, first, "late responses to the first request are ignored");
    assert.deepEqual([world.name, world.address], ["renewing", ADDRESS]);
    if (end === "granted") world.grant();
    else if (end === "refused") world.refuse(SERVER);
    else world.forget(other);
    assert.deepEqual(
      [world.name, world.address],
      end === "granted" ? ["bound", ADDRESS] : ["idle", undefined],
    );
  }
  // Without a response the client continues as before, and loses the address when the lease
  // expires.
  const world = new World();
  world.bind();
  world.wake();
  world.forget(other);
  assert.deepEqual(sent(world.wake()), [{ kind: "renew", address: ADDRESS, server: SERVER }]);
  while (world.address !== undefined) world.wake();
  assert.equal(world.nowMs, 3_600_000);
});

Deno.test("advance() asks for the previous address first when a link comes back", () => {
  const world = new World();
  world.bind();
  world.nowMs = 60_000;
  assert.deepEqual(sent(world.on({ type: "start" })), [{ kind: "reboot", address: ADDRESS }]);
  // Without a response the lease keeps its times.
  while (world.name === "rebooting") world.wake();
  assert.deepEqual([world.name, world.state.wakeMs], ["bound", 1_800_000]);
  // A refusal, such as in another network, drops it.
  world.on({ type: "start" });
  world.refuse();
  assert.equal(world.address, undefined);
});

Deno.test("advance() asks for a minute whether its address is valid when a link comes back", () => {
  const world = new World();
  world.bind();
  world.on({ type: "start" });
  // A switch port with spanning tree forwards nothing for the first 30 seconds.
  for (const endMs = world.nowMs + 30_000; world.nowMs < endMs;) world.wake();
  assert.equal(world.address, ADDRESS);
  assert.deepEqual(sent(world.wake()), [{ kind: "reboot", address: ADDRESS }]);
  world.refuse();
  assert.equal(world.address, undefined, "the link is in another network now");
  assert.deepEqual(sent(world.wake()), [{ kind: "discover" }]);

  const short = new World();
  short.bind({ leaseSeconds: 20 });
  short.on({ type: "start" });
  while (short.address !== undefined) short.wake();
  assert.ok(short.nowMs < 30_000, "the lease has ended");
});

Deno.test("advance() asks for an address that is still on the link, then for any", () => {
  const world = new World();
  const requests = sent(world.on({ type: "start", address: "10.5.0.77" }));
  assert.deepEqual(requests, [{ kind: "reboot", address: "10.5.0.77" }]);
  world.wake();
  assert.deepEqual(sent(world.wake()), [{ kind: "discover" }]);
});

Deno.test("advance() sends the release before it drops the address", () => {
  const world = new World();
  world.bind();
  const effects = world.on({ type: "release" });
  assert.deepEqual(effects.map(({ type }) => type), ["send", "lease"]);
  assert.deepEqual(sent(effects), [{ kind: "release", address: ADDRESS, server: SERVER }]);
  assert.equal(world.state.wakeMs, Infinity);
});

Deno.test("advance() sets no timer for a lease that never expires", () => {
  const world = new World();
  world.bind({ leaseSeconds: 0xffffffff });
  assert.equal(world.state.wakeMs, Infinity);
});

Deno.test("leaseTimes() renews after five seconds at the earliest", () => {
  const times = (seconds: LeaseSeconds) => {
    const { renewAtMs, rebindAtMs, expiresAtMs } = leaseTimes(seconds, 0);
    return [renewAtMs, rebindAtMs, expiresAtMs];
  };
  assert.deepEqual(times({ leaseSeconds: 2 }), [5_000, 8_750, 10_000]);
  assert.deepEqual(times({ leaseSeconds: 100, renewSeconds: 1 }), [50_000, 87_500, 100_000]);
  assert.deepEqual(
    times({ leaseSeconds: 100, renewSeconds: 95, rebindSeconds: 90 }),
    [50_000, 90_000, 100_000],
  );
  assert.deepEqual(
    times({ leaseSeconds: 100, renewSeconds: 20, rebindSeconds: 60 }),
    [20_000, 60_000, 100_000],
  );
});

Deno.test("leaseRoutes() ignores the router option if option 121 is present", () => {
  const routers = [SERVER];
  assert.deepEqual(leaseRoutes({ ...LEASE, routers }), [
    { address: "0.0.0.0", prefix: 0, gateway: SERVER },
  ]);
  const routes = [{ address: "10.8.1.0", prefix: 16, gateway: "10.5.0.9" }];
  assert.deepEqual(leaseRoutes({ ...LEASE, routers, routes }), [{
    address: "10.8.0.0",
    prefix: 16,
    gateway: "10.5.0.9",
  }]);
});

Deno.test("leaseTimes() renews before an early T2 if the server sends no T1", () => {
  const { renewAtMs, rebindAtMs } = leaseTimes({ leaseSeconds: 3600, rebindSeconds: 600 }, 0);
  assert.deepEqual([renewAtMs, rebindAtMs], [300_000, 600_000]);
});
