// Short names for the types that `npm run types` generates from openapi.json.
import type { components } from "../../generated/schema";

export type Schemas = components["schemas"];
export type Meta = Schemas["Meta"];
export type Session = Schemas["Session"];
export type Status = Schemas["Status"];
export type Node = Schemas["Node"];
export type Range = Schemas["Range"];
export type Ranges = Schemas["Ranges"];
export type CompactRanges = Schemas["CompactRanges"];
export type RangeLog = Schemas["RangeLog"];
export type Lane = Schemas["Lane"];
export type ReplicaStatus = Schemas["ReplicaStatus"];
export type LogEntry = Schemas["LogEntry"];
export type Decision = Schemas["Decision"];
export type HeatMap = Schemas["HeatMap"];
export type Series = Schemas["Series"];
export type Event = Schemas["Event"];
export type BackupChain = Schemas["BackupChain"];
export type Namespace = Schemas["Namespace"];
export type Gc = Schemas["Gc"];
export type Setting = Schemas["Setting"];
export type Demo = Schemas["Demo"];
export type DemoNode = Schemas["DemoNode"];
export type Fault = Schemas["FaultAction"];
