/** What tests ask a cluster of several nodes, on any provisioner. */
import assert from "node:assert/strict";
import type { Kubectl } from "./kubectl.ts";
import type { Talosctl } from "./talosctl.ts";

export class ClusterClients {
  constructor(
    /** Addresses of the control planes. */
    readonly masters: readonly string[],
    readonly user: Talosctl,
    readonly kubectl: Kubectl,
  ) {}

  /** Returns the sorted names of the nodes that are Ready. */
  async readyNodes(): Promise<string[]> {
    interface Node {
      readonly metadata: { readonly name: string };
      readonly status: { readonly conditions: readonly { type: string; status: string }[] };
    }
    const { items } = await this.kubectl.get("nodes") as { items: readonly Node[] };
    return items.filter(({ status }) =>
      status.conditions.some(({ type, status }) => type === "Ready" && status === "True")
    ).map(({ metadata }) => metadata.name).toSorted();
  }

  /** Returns the names of the control planes in the member list of one etcd member. */
  async memberNames(): Promise<string[]> {
    const asked = this.masters.at(-1)!;
    const table = await this.user.print(["-n", asked, "etcd", "members"]);
    return (table.trimEnd().split(/\s+/).at(-1) ?? "").split(",").toSorted();
  }

  /** Returns the IDs of the etcd members by address. Checks that there are no learners. */
  async members(): Promise<Map<string, string>> {
    const rows = await this.#etcdStatus(this.masters);
    assert.ok(rows.every((row) => row.includes("false")), rows.join("\n"));
    return new Map(rows.map(([address, id]) => [address ?? "", id ?? ""]));
  }

  /** Returns the ID of the etcd leader and checks that all these machines agree on it. */
  async leader(addresses: readonly string[] = this.masters): Promise<string> {
    const leaders = new Set((await this.#etcdStatus(addresses)).map((row) => row[4]));
    const [leader = "none"] = leaders;
    // During an election, the machines can agree that there is none.
    assert.ok(leaders.size === 1 && leader !== "none", [...leaders].join());
    return leader;
  }

  /** Returns the flags of talosctl that call these control planes. */
  protected through(addresses: readonly string[]): string[] {
    return ["-n", addresses.join()];
  }

  async #etcdStatus(addresses: readonly string[]): Promise<string[][]> {
    const table = await this.user.print([...this.through(addresses), "etcd", "status"]);
    const rows = table.trimEnd().split("\n").slice(1).map((line) => line.split(/\s{2,}/));
    assert.equal(rows.length, addresses.length, table);
    return rows;
  }

  /** Writes the marker: a ConfigMap that shows whether data is kept. Returns its UID. */
  async writeMarker(written: string): Promise<string> {
    await this.kubectl.apply({
      apiVersion: "v1",
      kind: "ConfigMap",
      data: { written },
      metadata: { name: "note", namespace: "default" },
    });
    return (await this.readMarker()).uid;
  }

  async readMarker(): Promise<{ readonly uid: string; readonly written: string }> {
    const { metadata, data } = await this.kubectl.get("configmap", "note", "-n", "default");
    return { uid: metadata.uid, written: data.written };
  }
}
