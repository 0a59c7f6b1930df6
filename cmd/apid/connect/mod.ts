/**
 * Serves the node's API over the Connect protocol. apid loads this module on the first such call.
 *
 * @module
 */
import { createRegistry, type DescService } from "@bufbuild/protobuf";
import { type OnStream, requestLimit } from "$lib/grpc/mod.ts";
import { ClusterService } from "$proto/cluster/cluster_pb.ts";
import { ConfigurationService } from "$proto/configuration/configuration_pb.ts";
import { State } from "$proto/cosi/state_pb.ts";
import { InspectService } from "$proto/inspect/inspect_pb.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { NetworkService } from "$proto/network/network_pb.ts";
import { ResourceService } from "$proto/resource/resource_pb.ts";
import { StorageService } from "$proto/storage/storage_pb.ts";
import { TimeService } from "$proto/time/time_pb.ts";
import { connectAdapter } from "./adapter.ts";

/** The services of the node's API. */
export const SERVICES: readonly DescService[] = [
  ClusterService,
  ConfigurationService,
  InspectService,
  MachineService,
  NetworkService,
  ResourceService,
  State,
  StorageService,
  TimeService,
];

/** Maximum size of a message with a file. The largest configuration fits, even in base64. */
const UPLOAD_BYTES = 8 << 20;

/** Returns a handler that translates Connect calls to the node's API and passes them to `grpc`. */
export function nodeAdapter(grpc: OnStream): OnStream {
  // Event payloads are the only use of google.protobuf.Any.
  const events = MachineService.file.messages.filter(({ name }) => /.Event$/.test(name));
  return connectAdapter({
    grpc,
    services: SERVICES,
    anyTypes: createRegistry(...events),
    requestBytes: (path) => requestLimit(path, UPLOAD_BYTES),
  });
}
