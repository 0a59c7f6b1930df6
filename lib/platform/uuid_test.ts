import assert from "node:assert/strict";
import { isPlaceholderUuid } from "./uuid.ts";

Deno.test("isPlaceholderUuid() knows placeholders in either case and byte order", () => {
  const placeholders = [
    "03000200-0400-0500-0006-000700080009",
    "00020003-0004-0005-0006-000700080009",
    "78563412-3412-7856-90AB-CDDEEFAABBCC",
    "00000000-0000-0000-0000-000000000000",
    "FEFEFEFE-FEFE-FEFE-FEFE-FEFEFEFEFEFE",
  ];
  const unique = ["4c4c4544-0038-4410-8052-b7c04f4e3132", "00000000-0000-0000-0000-ac1f6b4d2e90"];
  assert.deepEqual([...placeholders, ...unique].filter(isPlaceholderUuid), placeholders);
});
