import { type Controller, exclusive } from "$lib/cosi/mod.ts";
import { PLATFORM_METADATA, PlatformMetadata } from "$lib/resources/mod.ts";

/** Publishes the name of a platform that has no metadata, such as `metal` or `container`. */
export function platformNameController(platform: string): Controller {
  const spec = { platform, hostname: "", externalNames: [], providerId: "" };
  return {
    name: "runtime.PlatformMetadataController",
    inputs: [],
    outputs: [exclusive(PlatformMetadata)],
    async run(rt) {
      for await (const pass of rt.passes()) {
        await pass.put(PlatformMetadata, PLATFORM_METADATA, spec);
      }
    },
  };
}
