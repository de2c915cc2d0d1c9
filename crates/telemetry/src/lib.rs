//! Exports request traces to an OpenTelemetry collector.
