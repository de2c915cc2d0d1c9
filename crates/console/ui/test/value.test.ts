import assert from "node:assert/strict";
import { test } from "node:test";
import { hexDump, indentedJson } from "../src/core/value";

const hex = (text: string) => Buffer.from(text).toString("hex");

void test("JSON is indented with its numbers and strings intact", () => {
  const shown = indentedJson(hex('{"a":[18446744073709551615,{ }],\r\n"b":"\\", {\u202e"}'));
  assert.equal(shown, '{\n  "a": [\n    18446744073709551615,\n    {}\n  ],\n  "b": "\\", {\\u{202e}"\n}');
  for (const other of [hex("12"), hex("{a}"), "5b22ff225d", ""]) assert.equal(indentedJson(other), undefined);
});

void test("a hex dump counts from its offset", () => {
  assert.equal(hexDump("ab".repeat(18), 256).split("\n")[1], "000110  ab ab");
});
