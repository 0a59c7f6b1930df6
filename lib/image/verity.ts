/** Parameters for opening a filesystem with dm-verity. The hash tree is in the same file. */
export interface Verity {
  /** Root hash in lower-case hex. */
  readonly rootHash: string;
  /** Salt in lower-case hex. */
  readonly salt: string;
  readonly blockSizeBytes: number;
  /** Number of data blocks. The verity superblock and the hash tree follow them. */
  readonly dataBlocks: number;
}
