#!/usr/bin/env node
// Keeps a copy of transactional keys in a JSON file. Applies every change exactly once, also if it is killed.
//
//   node feed_consumer.mjs STATE_FILE [--prefix P] [--endpoints HOST:PORT] [--certs-dir DIR]
//
// The options go to `cribwork`, or to the binary that the variable CRIBWORK names. The file holds
// {"position": "CHECKPOINT@CLUSTER.HISTORY", "copy": {KEY: VALUE}}, with keys and values in hexadecimal.
// The exit status is 3 if the cluster refuses the position, as after a restore.

import { Buffer } from "node:buffer";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import process from "node:process";

/** After these errors, the copy cannot be brought up to date. */
const REFUSALS = ["CW-FEED-TOO-OLD", "CW-FEED-HISTORY-DESTROYED"];
/** A busy feed has many checkpoints a second, and each save writes the whole copy. */
const SAVE_INTERVAL_MS = 200;

const [file, ...options] = process.argv.slice(2);

function fail(status, message) {
  process.stderr.write(`${message}\n`);
  process.exit(status);
}

/** Yields the complete lines of a stream. A command that is killed can leave an incomplete one. */
async function* lines(stream) {
  let rest = "";
  for await (const chunk of stream.setEncoding("utf8")) {
    const parts = chunk.split("\n");
    parts[0] = rest + parts[0];
    rest = parts.pop();
    yield* parts;
  }
}

/** Passes on the command's warnings and errors, and tells whether it was refused. */
async function isRefused(stderr) {
  let refused = false;
  for await (const line of lines(stderr)) {
    process.stderr.write(`${line}\n`);
    refused = line.startsWith("{") && REFUSALS.includes(JSON.parse(line).code);
  }
  return refused;
}

/** Runs a `cribwork` command, and yields its JSON lines. Exits if it fails. */
async function* cribwork(...words) {
  const binary = process.env.CRIBWORK ?? "cribwork";
  const child = spawn(binary, [...words, ...options, "--output", "json"], { stdio: ["ignore", "pipe", "pipe"] });
  const ended = once(child, "close").catch((error) => fail(1, `cannot run ${binary}: ${error.message}`));
  const refused = isRefused(child.stderr);
  for await (const line of lines(child.stdout)) yield JSON.parse(line);
  const [status, signal] = await ended;
  if (await refused) fail(3, `the position is refused, so this consumer must start again: delete ${file}`);
  if (status !== 0) fail(1, `cribwork ended with ${signal ?? `status ${status}`}`);
}

/** `export` prints either text or hexadecimal. */
const hex = (row, name) => row[`${name}_hex`] ?? Buffer.from(row[name]).toString("hex");

async function snapshot(timestamp) {
  const copy = {};
  for await (const row of cribwork("txn", "export", "--at", timestamp)) copy[hex(row, "key")] = hex(row, "value");
  return copy;
}

/** Replaces the file atomically, so that the copy and its position always match. */
function save(state) {
  writeFileSync(`${file}.new`, JSON.stringify(state), { flush: true });
  renameSync(`${file}.new`, file);
}

if (file === undefined || file.startsWith("-")) fail(64, "usage: feed_consumer.mjs STATE_FILE [cribwork options...]");
const stored = existsSync(file) ? JSON.parse(readFileSync(file, "utf8")) : undefined;
let copy = stored?.copy;
let savedAt = 0;

for await (const line of cribwork("feed", "follow", ...(stored ? ["--after", stored.position] : []))) {
  // Use only the strings: JSON.parse rounds the numbers `checkpoint` and `commit_ts`.
  if ("position" in line) {
    // The first line of a feed is a checkpoint.
    copy ??= await snapshot(line.checkpoint_str);
    if (Math.abs(Date.now() - savedAt) >= SAVE_INTERVAL_MS) {
      save({ position: line.history_position, copy });
      savedAt = Date.now();
    }
  } else if (line.deleted) {
    delete copy[line.key_hex];
  } else {
    copy[line.key_hex] = line.value_hex;
  }
}
