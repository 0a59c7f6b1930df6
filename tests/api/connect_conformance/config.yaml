# The features that the runner tests. These are left out on purpose:
# - HTTP/1.1, HTTP/3, gRPC-Web, GET and compression over Connect, to keep the attack surface small.
# - JSON over gRPC, and bidirectional streams, because no client or method of the API uses them.
features:
  versions: [HTTP_VERSION_2]
  protocols: [PROTOCOL_CONNECT, PROTOCOL_GRPC]
  codecs: [CODEC_PROTO, CODEC_JSON]
  compressions: [COMPRESSION_IDENTITY, COMPRESSION_GZIP]
  streamTypes: [STREAM_TYPE_UNARY, STREAM_TYPE_CLIENT_STREAM, STREAM_TYPE_SERVER_STREAM]
  supportsTlsClientCerts: true
  supportsConnectGet: false
excludeCases:
  - { protocol: PROTOCOL_GRPC, codec: CODEC_JSON }
  - { protocol: PROTOCOL_CONNECT, compression: COMPRESSION_GZIP }
