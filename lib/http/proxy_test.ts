import assert from "node:assert/strict";
import { proxyFor } from "./proxy.ts";

const EXCEPTIONS: readonly [no_proxy: string, url: string, direct: boolean][] = [
  ["*", "https://a.example", true],
  ["a.example", "https://a.example", true],
  ["a.example", "https://b.a.example", true],
  ["a.example", "https://ba.example", false],
  [".a.example", "https://a.example", false],
  ["*.a.example", "https://b.a.example", true],
  ["a.example:8443", "https://a.example", false],
  ["a.example:8443", "https://a.example:8443", true],
  ["x, 10.0.0.7 ", "https://10.0.0.7", true],
  ["fd00::/8", "https://[fd00::1]", true],
  ["fd00::1", "https://[fd00::1]:8443", true],
  ["fd00:0::1", "https://[fd00::1]", true],
  ["10.0.0.0/99,a/b", "https://10.0.0.7", false],
  ["192.168.*;10.0.*.*", "https://10.0.7.7", true],
  ["192.168.*;10.0.7.*", "https://10.0.8.7", false],
  ["", "https://127.0.0.7", true],
];
for (const [no_proxy, url, direct] of EXCEPTIONS) {
  Deno.test(`proxyFor() returns ${direct ? "no" : "the"} proxy for ${url} with no_proxy="${no_proxy}"`, () => {
    const env = { https_proxy: "proxy:3128", no_proxy };
    assert.equal(proxyFor(new URL(url), env), direct ? undefined : "http://proxy:3128");
  });
}
