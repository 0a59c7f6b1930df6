/** A stand-in for the API server that serves very many or very large objects in pages. */
import { Buffer } from "node:buffer";
import { systemClock } from "$lib/clock/mod.ts";
import { KubeClient } from "$lib/kube/mod.ts";

/** Objects of one type and namespace, which differ only in their names and UIDs. */
export interface ObjectSeries {
  readonly plural: string;
  readonly namespace: string;
  readonly count: number;
  readonly metadata?: object;
  /** All top-level fields except `metadata`. */
  readonly rest: object;
  /** How long the server takes for each object. */
  readonly delayMs?: number;
}

interface Stored {
  readonly namespace: string;
  readonly name: string;
  readonly series: ObjectSeries;
}

/** Honors paging and `metadata.namespace!=`, and ignores all other selectors. */
export class FakeApiServer implements AsyncDisposable {
  /** The evicted pods as `namespace/name`. They are no longer listed. */
  readonly evicted = new Set<string>();
  readonly url: string;
  readonly kube: KubeClient;
  readonly #server: Deno.HttpServer<Deno.NetAddr>;
  readonly #objects: Map<string, Stored[]>;
  readonly #rests: Map<ObjectSeries, Uint8Array>;

  constructor(all: readonly ObjectSeries[]) {
    const objects = all.flatMap((series) =>
      Array.from(
        { length: series.count },
        (_, at) => ({ namespace: series.namespace, name: `o${at}`, series }),
      )
    );
    this.#objects = Map.groupBy(objects, ({ series }) => series.plural);
    this.#rests = new Map(all.map((one) => [one, Buffer.from(JSON.stringify(one.rest).slice(1))]));
    const options = { hostname: "127.0.0.1", port: 0, onListen() {} };
    this.#server = Deno.serve(options, (request) => this.#respond(request));
    this.url = `http://127.0.0.1:${this.#server.addr.port}`;
    this.kube = new KubeClient({ url: this.url });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.kube[Symbol.dispose]();
    await this.#server.shutdown();
  }

  async #respond(request: Request): Promise<Response> {
    const { pathname, searchParams } = new URL(request.url);
    const namespace = /\/namespaces\/([^/]+)\//.exec(pathname)?.[1];
    if (request.method === "POST") {
      const { kind, metadata, deleteOptions } = await request.json();
      if (kind === "Eviction" && !deleteOptions) this.evicted.add(`${namespace}/${metadata.name}`);
      return Response.json({});
    }
    const terms = searchParams.get("fieldSelector")?.split(",") ?? [];
    const isSelected = (object: Stored) =>
      (namespace ?? object.namespace) === object.namespace &&
      !terms.includes(`metadata.namespace!=${object.namespace}`) &&
      !this.evicted.has(`${object.namespace}/${object.name}`);
    const objects = this.#objects.get(pathname.split("/").at(-1)!) ?? [];
    const limit = Number(searchParams.get("limit") ?? Infinity);
    const page: Stored[] = [];
    let at = Number(searchParams.get("continue") ?? 0);
    for (; at < objects.length && page.length < limit; at++) {
      if (isSelected(objects[at]!)) page.push(objects[at]!);
    }
    return new Response(
      ReadableStream.from(this.#chunks(page, at < objects.length ? `${at}` : "")),
    );
  }

  async *#chunks(page: readonly Stored[], next: string): AsyncGenerator<Uint8Array, void> {
    let pending: Uint8Array[] = [Buffer.from(`{"metadata":{"continue":"${next}"},"items":[`)];
    for (const [at, { namespace, name, series }] of page.entries()) {
      if (series.delayMs) await systemClock.sleep(series.delayMs);
      const metadata = { name, namespace, uid: `${namespace}-${name}`, ...series.metadata };
      const rest = this.#rests.get(series)!;
      pending.push(
        Buffer.from(`${at > 0 ? "," : ""}{"metadata":${JSON.stringify(metadata)},`),
        rest,
      );
      if (rest.length < 10_000 && !series.metadata) continue;
      yield Buffer.concat(pending);
      pending = [];
    }
    yield Buffer.concat([...pending, Buffer.from("]}")]);
  }
}
