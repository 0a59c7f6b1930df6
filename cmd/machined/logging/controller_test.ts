import assert from "node:assert/strict";
import { FdPoller } from "$ffi/poller.ts";
import { lacksProgram, testUnless } from "$ffi/testing/skip.ts";
import { parseConfig } from "$lib/config/mod.ts";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import { until } from "$lib/grpc/testing.ts";
import { ACTIVE_CONFIG, ProblemResource } from "$lib/resources/mod.ts";
import { LogStore } from "$lib/service/mod.ts";
import { urlHider } from "../api/config_url.ts";
import { MachineConfigResource } from "../config/store.ts";
import { testConfig } from "../testing.ts";
import { kernelLogSource, type KmsgSource } from "../process/kmsg.ts";
import { loggingController } from "./controller.ts";
import { QUEUE_LENGTH } from "./sender.ts";
import { LogServer, RSYSLOGD } from "./testing.ts";

const missing = lacksProgram(RSYSLOGD);
const { text: BASE } = await testConfig();
const SECRET_URL = "https://configs.test/token";

function withDestinations(...destinations: object[]): string {
  return BASE.replace(/^machine:\n/m, `$&    logging: ${JSON.stringify({ destinations })}\n`);
}

function startNode(kmsg?: KmsgSource) {
  const logs = new LogStore();
  const hiding = () => Promise.resolve(urlHider([SECRET_URL]));
  const world = new ControllerHarness(loggingController({ logs, kmsg, hiding }));
  return {
    logs,
    world,
    async configure(text: string) {
      await world.put(MachineConfigResource, ACTIVE_CONFIG, {
        text,
        config: parseConfig(text).config!,
      });
      await world.settled();
    },
    [Symbol.asyncDispose]: () => world[Symbol.asyncDispose](),
  };
}

function untilLine(server: LogServer, line: string, repeat = () => {}): Promise<void> {
  return until(`received "${line}"`, () => {
    repeat();
    return server.messages().some(({ msg }) => msg === line);
  });
}

testUnless(missing, "loggingController() sends lines to rsyslog until it is removed", async () => {
  await using server = new LogServer();
  await using node = startNode();
  server.start();
  const tcp = { endpoint: `tcp://127.0.0.1:${server.port}/`, extraTags: { via: "tcp" } };
  const udp = { endpoint: `udp://127.0.0.1:${server.port}`, extraTags: { via: "udp" } };
  const lines = (via: string) => server.messages().filter((one) => one.via === via);
  node.logs.append("machined", `early ${SECRET_URL}`);
  await node.configure(withDestinations(tcp));
  await untilLine(server, `early ${"*".repeat(SECRET_URL.length)}`);

  await node.configure(withDestinations(udp));
  await untilLine(server, "late", () => node.logs.append("kubelet", "late"));
  const { "talos-time": time, ...rest } = lines("udp")[0]!;
  assert.ok(Date.parse(String(time)) > 0);
  const expected = { msg: "late", "talos-level": "info", "talos-service": "kubelet", via: "udp" };
  assert.deepEqual(rest, expected);
  assert.equal(lines("tcp").length, 1);
});

testUnless(missing, "loggingController() keeps the newest lines during an outage", async () => {
  await using server = new LogServer();
  await using node = startNode();
  const endpoint = `tcp://127.0.0.1:${server.port}`;
  const id = `logging.unreachable/${endpoint}`;
  await node.configure(withDestinations({ endpoint }));
  assert.match((await node.world.until(ProblemResource, id))!.detail, /refused/);
  const count = 3 * QUEUE_LENGTH / 1024;
  for (let i = 0; i < count; i++) node.logs.append("etcd", `${i}`.padEnd(1024));
  node.logs.append("etcd", "last");
  server.start();
  await untilLine(server, "last");
  await node.world.until(ProblemResource, id, (problem) => problem === undefined);
  const [note, ...kept] = server.messages().map(({ msg }) => String(msg)).slice(0, -1);
  const lost = Number(/^(\d+) lines were lost/.exec(note!)?.[1]);
  assert.ok(kept.length * 1024 <= QUEUE_LENGTH);
  assert.deepEqual(kept.map(Number), Array.from({ length: count - lost }, (_, i) => lost + i));

  await server.stop();
  await new Promise((resolve) => setTimeout(resolve, 100));
  node.logs.append("etcd", "while it restarts");
  await node.world.until(ProblemResource, id);
  server.start();
  await untilLine(server, "while it restarts");
});

const withoutKernelLog = await Deno.open("/dev/kmsg")
  .then((file) => void file.close(), () => "needs to read /dev/kmsg");

testUnless(missing ?? withoutKernelLog, "loggingController() sends the kernel log", async () => {
  await using poller = new FdPoller();
  await using server = new LogServer();
  await using node = startNode(kernelLogSource(poller));
  server.start();
  const url = `tcp://127.0.0.1:${server.port}`;
  node.logs.append("etcd", "not of the kernel");
  await node.configure(
    `${BASE}---\n{apiVersion: v1alpha1, kind: KmsgLogConfig, name: a, url: "${url}"}`,
  );
  await until("received", () => server.messages().length > 0);
  assert.deepEqual(server.messages().filter(({ seq }) => typeof seq !== "number"), []);
});
