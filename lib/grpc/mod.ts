/**
 * gRPC for the components of a node, between nodes, and for talosctl: a client, a server, and a
 * relay that forwards calls without decoding them.
 *
 * @module
 */
export {
  call,
  type CallRequest,
  closedStatus,
  type SessionTransport,
  type TlsOptions,
  tlsTransport,
  type TransportOptions,
  unixTransport,
} from "./call.ts";
export {
  clientCertificateFault,
  isForClients,
  keyFingerprint,
  organizationsOf,
} from "./certificate.ts";
export {
  CONTROL_PLANE_ORGANIZATIONS,
  CONTROL_PLANES_ONLY,
  controlPlaneFault,
  NOT_A_CONTROL_PLANE,
  type Peer,
  sessionPeer,
  socketPeer,
} from "./peer.ts";
export {
  Channel,
  type ChannelOptions,
  type Dial,
  dialTls,
  dialUnix,
  type Identity,
  type TlsTarget,
} from "./channel.ts";
export {
  INTERNAL_LIMITS,
  markAuthenticated,
  networkOf,
  type OnStream,
  type ServerLimits,
} from "./connections.ts";
export {
  type Frame,
  frameOf,
  FrameSplitter,
  lengthDelimited,
  MESSAGE_LIMIT_BYTES,
  rawFrame,
  varint,
} from "./frames.ts";
export { relay, type RelayOptions } from "./relay.ts";
export {
  acceptRequest,
  callDeadline,
  type CallLimits,
  CallRegistry,
  type DeadlineRules,
  DEADLINES,
  ETCD_RECOVER,
  formatTimeout,
  type GrpcRequest,
  isGrpc,
  isStreaming,
  methodPath,
  type OpenCall,
  requestLimit,
} from "./request.ts";
export {
  allInterfaces,
  type GrpcServer,
  type Listen,
  type ServeOptions,
  serveStreams,
} from "./server.ts";
export {
  dispatch,
  type DispatchOptions,
  requestFrames,
  type Routes,
  ServedMethods,
  type ServiceRouter,
} from "./service.ts";
export { serveUnix, type ServiceOptions, type UnixOptions } from "./serve_unix.ts";
export { answerHttp, answerStatus, answerTrailers, failureOf, OK, type Status } from "./status.ts";
export { hasWireType, unknownFieldsFault } from "./unknown_fields.ts";
