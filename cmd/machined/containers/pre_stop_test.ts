import assert from "node:assert/strict";
import { PORTS_ANNOTATION, PRE_STOP_ANNOTATION, type PreStop, preStopOf } from "./stop_pods.ts";

const PORTS = '[{"name":"metrics","containerPort":9090},{"name":"web","containerPort":8080}]';

function hookOf(json: string): PreStop | undefined {
  const annotations = { [PRE_STOP_ANNOTATION]: json, [PORTS_ANNOTATION]: PORTS };
  return preStopOf(annotations, "10.244.0.7");
}

function get(url: string, headers = {}): PreStop {
  return { kind: "get", url, headers };
}

const CASES: readonly [json: string, want: PreStop | undefined][] = [
  ['{"exec":{"command":["/bin/a","b"]}}', { kind: "exec", command: ["/bin/a", "b"] }],
  ['{"sleep":{"seconds":5}}', { kind: "sleep", seconds: 5 }],
  ['{"httpGet":{"path":"/stop","port":80}}', get("http://10.244.0.7:80/stop")],
  ['{"httpGet":{"host":"fd00::1","port":8080}}', get("http://[fd00::1]:8080/")],
  ['{"httpGet":{"port":"web"}}', get("http://10.244.0.7:8080/")],
  ['{"httpGet":{"port":"81"}}', get("http://10.244.0.7:81/")],
  ['{"httpGet":{"port":443,"scheme":"HTTPS"}}', get("https://10.244.0.7:443/")],
  [
    '{"httpGet":{"port":80,"httpHeaders":[{"name":"Host","value":"a.test"}]}}',
    get("http://10.244.0.7:80/", { Host: "a.test" }),
  ],
  ["{}", undefined],
];
for (const [json, want] of CASES) {
  Deno.test(`preStopOf() reads ${json}`, () => {
    assert.deepEqual(hookOf(json), want);
  });
}

Deno.test("preStopOf() returns undefined for a container without a hook", () => {
  assert.equal(preStopOf({}, ""), undefined);
});

Deno.test("preStopOf() throws for a port that the container does not have", () => {
  assert.throws(() => hookOf('{"httpGet":{"port":"admin"}}'), {
    message: 'Cannot run the preStop hook: the container has no port "admin"',
  });
});
