/** Collects the garbage of Connect calls, which V8 would free too late for apid's memory limit. */
import { garbageCounter } from "$lib/process/garbage.ts";

/** Records temporary buffers or objects of about this size, and collects garbage if it's due. */
export const countGarbage = garbageCounter(4 << 20);
