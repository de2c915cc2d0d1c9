// Parts that describe a node.
import type { JSX } from "preact";
import type { Node } from "../api/types";
import { bytes, duration, NONE } from "../core/format";
import { Badge, State } from "./basics";

const CERTIFICATE_WARNING_MS = 14 * 86_400_000;

/** Without a placement leader, the API gives zeros for the figures of a silent node. */
export const hasFigures = (node: Node): boolean => node.capacity_bytes > 0 || node.replicas > 0;

export function NodeState({ node }: { node: Node }): JSX.Element {
  return (
    <span class="row">
      <State state={node.state} />
      {node.disk_full && <Badge tone="bad">Disk full</Badge>}
      {node.not_ready && <Badge tone="warn">Not ready</Badge>}
      {node.old_build && <Badge tone="warn">Older build</Badge>}
      {node.encryption?.data_key && (
        <Badge tone="neutral">{node.encryption.plain_bytes > 0 ? "Encrypting" : "Encrypted"}</Badge>
      )}
      {node.placement_leader && <Badge tone="accent">Placement leader</Badge>}
    </span>
  );
}

export function Disk({ node }: { node: Node }): JSX.Element {
  if (node.capacity_bytes === 0) return <>{NONE}</>;
  const free = node.free_bytes;
  // Other programs may share the disk, so the store's own size says nothing about the free space.
  if (free === null) return <small class="muted">Free space unknown</small>;
  const tone = node.disk_full ? "bad" : free < 2 * (node.reserve_bytes ?? 0) ? "warn" : "accent";
  return (
    <div>
      <small class="muted">
        {bytes(free)} free of {bytes(node.capacity_bytes)}
      </small>
      <progress
        class={tone}
        aria-label={`Disk of store ${node.store}`}
        value={node.capacity_bytes - free}
        max={node.capacity_bytes}
      />
    </div>
  );
}

export function Certificate({ node, now }: { node: Node; now: number }): JSX.Element {
  if (node.certificate_expires_ms === null) return <>{NONE}</>;
  const left = node.certificate_expires_ms - now;
  return left <= 0 ? (
    <State state="expired" />
  ) : (
    <Badge tone={left < CERTIFICATE_WARNING_MS ? "warn" : "neutral"}>{duration(left)} left</Badge>
  );
}

/** The facts about a store's encryption at rest. */
export function encryptionFacts({ encryption, version }: Node): Record<string, string> {
  if (encryption === null) return { Encryption: version === null ? NONE : "off" };
  const { master_key, data_key, data_key_age_ms, plain_bytes, retired_bytes } = encryption;
  if (data_key === null) return { "Master key": master_key, "Left to decrypt": bytes(retired_bytes) };
  return {
    "Master key": master_key,
    "Data key": data_key,
    "Data key's age": duration(data_key_age_ms),
    "Still plain": bytes(plain_bytes),
    "Under retired keys": bytes(retired_bytes),
  };
}
