import assert from "node:assert/strict";
import { agree, ClockFilter } from "./selection.ts";
import { type Measurement, RefusedError } from "./sntp.ts";
import { Sources } from "./sntp.ts";

const MS = 1_000_000n;

function measurement(address: string, offsetMs: number, roundTripMs = 20): Measurement {
  return {
    server: address,
    address,
    stratum: 2,
    offsetNs: BigInt(Math.round(offsetMs * 1e6)),
    roundTripNs: BigInt(roundTripMs) * MS,
    rootDistanceNs: 0n,
    localNs: 0n,
  };
}

/** The names of the survivors, or undefined without a majority. Offsets in milliseconds. */
function survivors(...offsets: number[]): string | undefined {
  const names = offsets.map((offset, at) => measurement("abcdefgh"[at] ?? "", offset));
  return agree(names)?.survivors.map(({ address }) => address).sort().join("");
}

Deno.test("agree() accepts the servers that a majority agrees with", () => {
  assert.equal(survivors(), undefined);
  assert.equal(survivors(7), "a");
  assert.equal(survivors(1, 2), "ab");
  assert.equal(survivors(1, 3_600_000), undefined);
  assert.equal(survivors(1, 3_600_000, 2), "ac");
  assert.equal(survivors(1, 2, 3, 3_600_000), "abc");
  assert.equal(survivors(-3_600_000, 2, 3, 4), "bcd");
  assert.equal(survivors(1, 2, 3_600_000, 3_600_001), undefined, "two against two");
  assert.equal(survivors(1, 2, 3, 900, -900), "abc");
  assert.equal(survivors(1, 500, 1_000, 1_500), undefined, "no two servers agree");
});

Deno.test("agree() gives each server name one vote, and each address one if there is no majority", () => {
  const pool = ["1", "2", "3", "4"].map((address) => ({
    ...measurement(address, 3_600_000),
    server: "pool",
  }));
  const winners = (...others: Measurement[]) =>
    agree([...pool, ...others])?.survivors.map(({ address }) => address).sort().join("");
  assert.equal(winners(measurement("a", 0), measurement("b", 0)), "ab");
  assert.equal(winners(measurement("a", 0)), "1234");
  assert.equal(winners(), "1234");
  // If the addresses of one name contradict each other, the only other server is still no majority.
  const contradicting = [{ ...measurement("1", 0), server: "pool" }, {
    ...measurement("2", 9_000),
    server: "pool",
  }];
  assert.equal(agree([...contradicting, measurement("a", 3_600_000)]), undefined);
});

Deno.test("agree() needs more than half of the servers", () => {
  // Two inexact servers do not contradict the others, which contradict each other.
  const inexact = [measurement("a", 0, 200), measurement("b", 0, 200)];
  assert.equal(agree([...inexact, measurement("c", -50), measurement("d", 50)]), undefined);
  assert.equal(
    agree([...inexact, measurement("c", -50), measurement("d", -50)])?.survivors.length,
    4,
  );
});

Deno.test("agree() gives the server with the shorter round trip more weight", () => {
  const together = agree([measurement("far", 40, 100), measurement("near", 0, 10)]);
  assert.deepEqual(together?.survivors.map(({ address }) => address), ["near", "far"]);
  assert.ok(together && together.offsetNs > 0n && together.offsetNs < 5n * MS);
  assert.equal(together?.errorNs, 5n * MS);
});

Deno.test("agree() rejects a minority of wrong servers in 2,000 random cases", () => {
  let state = 7;
  const random = () => (state = Math.imul(state, 1664525) + 1013904223 >>> 0) / 2 ** 32;
  for (let round = 0; round < 2_000; round++) {
    const honest = 3 + Math.floor(random() * 5);
    const liars = Math.floor(random() * Math.ceil(honest / 2));
    const all = [
      ...Array.from({ length: honest }, (_, at) => measurement(`good${at}`, 5 * (random() - 0.5))),
      ...Array.from(
        { length: liars },
        (_, at) => measurement(`bad${at}`, (random() < 0.5 ? -1 : 1) * (100 + random() * 1e7)),
      ),
    ].sort(() => random() - 0.5);
    const found = agree(all);
    assert.ok(found, `${honest} honest, ${liars} liars`);
    assert.equal(found.survivors.length, honest);
    assert.ok(found.rejected.every(({ address }) => address.startsWith("bad")));
    assert.ok(found.offsetNs > -3n * MS && found.offsetNs < 3n * MS);
  }
});

Deno.test("ClockFilter ignores a measurement with a long round trip", () => {
  const filter = new ClockFilter();
  const at = (seconds: number, correctedMs = 0) => ({
    monotonicNs: BigInt(seconds) * 1_000_000_000n,
    correctedNs: BigInt(correctedMs) * MS,
  });
  assert.equal(filter.best(measurement("a", 1, 10), at(0)).offsetNs, MS);
  assert.equal(filter.best(measurement("a", 90, 200), at(64)).offsetNs, MS);
  assert.equal(filter.best(measurement("b", 90, 200), at(64)).offsetNs, 90n * MS, "another server");
  assert.equal(
    filter.best(measurement("a", 90, 200), at(65, 1)).offsetNs,
    0n,
    "the correction since then is subtracted",
  );
  // After two hours, the old measurement has a larger error than the slow one.
  assert.equal(filter.best(measurement("a", 90, 200), at(7_200, 1)).offsetNs, 90n * MS);
  filter.clear();
  assert.equal(filter.best(measurement("a", 5, 900), at(7_201, 1)).offsetNs, 5n * MS);
});

Deno.test("ClockFilter corrects old measurements by the amount slewed since", () => {
  const filter = new ClockFilter();
  assert.equal(
    filter.best(measurement("a", 100, 1), { monotonicNs: 0n, correctedNs: 0n }).offsetNs,
    100n * MS,
  );
  // A third of the slew is done. The fast response still wins over the slow one.
  const later = { monotonicNs: 100_000_000_000n, correctedNs: 32n * MS };
  assert.equal(filter.best(measurement("a", 90, 400), later).offsetNs, 68n * MS);
  assert.equal(filter.best(measurement("a", 67, 1), later).offsetNs, 67n * MS);
});

/** Two servers, one with several addresses, whose responses the test controls. */
class Fixture {
  monotonicNs = 0n;
  asked: string[] = [];
  answer = (address: string): Measurement => measurement(address, 0);
  readonly sources = new Sources(["pool", "10.0.0.9"], {
    resolve: (server) =>
      Promise.resolve(server === "pool" ? ["1", "2", "3", "4", "5", "6"] : [server]),
    query: (_server, address) => {
      this.asked.push(address);
      return new Promise((resolve) => resolve(this.answer(address)));
    },
    monotonicNs: () => this.monotonicNs,
  });

  async query() {
    this.asked = [];
    return await this.sources.query(new AbortController().signal);
  }
}

Deno.test("Sources queries four addresses of a name and ignores those that fail", async () => {
  const fixture = new Fixture();
  fixture.answer = (address) => {
    if (address === "2") throw new Error("gone");
    return measurement(address, 0);
  };
  const { measurements, errors } = await fixture.query();
  assert.deepEqual(fixture.asked, ["1", "2", "3", "4", "10.0.0.9"]);
  assert.deepEqual([measurements.length, errors.length], [4, 1]);
});

Deno.test("Sources queries IPv4 addresses of a name that has four IPv6 addresses before them", async () => {
  const asked: string[] = [];
  const sources = new Sources(["time.example"], {
    resolve: () => Promise.resolve(["::1", "::2", "::3", "::4", "10.0.0.1", "10.0.0.2"]),
    query: (_server, address) => {
      asked.push(address);
      return Promise.resolve(measurement(address, 0));
    },
    monotonicNs: () => 0n,
  });
  await sources.query(new AbortController().signal);
  assert.deepEqual(asked, ["::1", "10.0.0.1", "::2", "10.0.0.2"]);
});

Deno.test("Sources resolves a name again after a day, and keeps its addresses if that fails", async () => {
  let day = 0n;
  let resolved: () => Promise<string[]> = () => Promise.resolve(["10.0.0.1", "10.0.0.2"]);
  const sources = new Sources(["pool.example"], {
    resolve: () => resolved(),
    query: (_server, address) =>
      address === "10.0.0.2"
        ? Promise.reject(new Error("no response"))
        : Promise.resolve(measurement(address, 0)),
    monotonicNs: () => day * 86_400_000_000_000n,
  });
  const answering = async () => {
    const { measurements } = await sources.query(new AbortController().signal);
    return measurements.map(({ address }) => address).join();
  };
  assert.equal(await answering(), "10.0.0.1");
  resolved = () => Promise.resolve(["10.0.0.3", "10.0.0.4"]);
  assert.equal(await answering(), "10.0.0.1");
  day = 1n;
  assert.equal(await answering(), "10.0.0.3,10.0.0.4");
  resolved = () => Promise.reject(new Error("no name server responds"));
  day = 2n;
  assert.equal(await answering(), "10.0.0.3,10.0.0.4");
});

Deno.test("Sources chooses quickly among all addresses that fit into a DNS response", async () => {
  const asked: string[] = [];
  const sources = new Sources(["time.example"], {
    // Four times as many as fit, so that a quadratic search is clearly slower than a slow host.
    resolve: async () => Array.from({ length: 16_000 }, (_, i) => `10.0.${i >> 8}.${i & 255}`),
    query: async (_server, address) => {
      asked.push(address);
      throw new Error("no response");
    },
    monotonicNs: () => 0n,
  });
  const started = performance.now();
  await sources.query(new AbortController().signal);
  assert.ok(performance.now() - started < 5_000);
  assert.equal(asked.length, 4);
});

Deno.test("Sources doubles the pause for an address after each RATE, and pauses for a day after DENY", async () => {
  const fixture = new Fixture();
  fixture.answer = (address) => {
    if (address === "1") throw new RefusedError("pool", "RATE");
    if (address === "2") throw new RefusedError("pool", "DENY");
    return measurement(address, 0);
  };
  const asksAt = async (seconds: number) => {
    fixture.monotonicNs = BigInt(seconds) * 1_000_000_000n;
    await fixture.query();
    return fixture.asked.filter((address) => address === "1" || address === "2").join();
  };
  assert.equal(await asksAt(0), "1,2");
  assert.equal(await asksAt(1_023), "");
  assert.equal(await asksAt(1_025), "1");
  assert.equal(await asksAt(1_025 + 2_047), "");
  assert.equal(await asksAt(1_025 + 2_049), "1");
  assert.equal(await asksAt(86_401), "1,2");
});

Deno.test("Sources reports an error when every server refuses", async () => {
  const fixture = new Fixture();
  fixture.answer = () => {
    throw new RefusedError("x", "DENY");
  };
  await fixture.query();
  const { measurements, errors } = await fixture.query();
  assert.deepEqual([fixture.asked, measurements], [[], []]);
  assert.match(
    String(errors[0]),
    /Cannot query NTP server "pool": the server refused previous queries/,
  );
});

Deno.test("agree() follows a server with a large root distance only if there is no better one", () => {
  const windows = { ...measurement("windows", 4_000), rootDistanceNs: 10_000n * MS };
  assert.equal(agree([windows])?.offsetNs, 4_000n * MS);
  const others = [windows, { ...windows, server: "second", address: "second" }];
  assert.equal(agree([...others, measurement("good", 60_000)])?.offsetNs, 60_000n * MS);
  assert.equal(agree([windows, measurement("a", 0), measurement("b", 5_000)]), undefined);
});
