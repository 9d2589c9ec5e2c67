//! The metrics of connections, certificates and the audit log.

use std::{
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use opentelemetry::{
    KeyValue,
    metrics::{Counter, Gauge, Meter, UpDownCounter},
};

use super::{counter, gauge};

/// Connections of all listeners.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionMetrics {
    connections: UpDownCounter<i64>,
    connections_max: Gauge<u64>,
    refused: Counter<u64>,
    turned_away: Counter<u64>,
    failed: Counter<u64>,
    handshakes: Counter<u64>,
    key_exchanges: Counter<u64>,
    plain: Counter<u64>,
}

/// The result of a TLS handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Handshake {
    Made,
    Failed,
    /// The peer sent plaintext to a listener that requires TLS.
    Plain,
}

/// The metrics of the audit log and the access policy.
#[derive(Clone, Debug)]
pub(crate) struct AuditMetrics {
    dropped: Counter<u64>,
    refused: Counter<u64>,
}

/// The metrics of a member's certificates.
#[derive(Clone, Debug)]
pub(crate) struct TlsMetrics {
    expiry: Gauge<f64>,
    reloads: Counter<u64>,
    reload_failing: Gauge<u64>,
}

/// Connections of one listener.
#[derive(Clone, Debug)]
pub(crate) struct ListenerMetrics(Arc<OfListener>);

#[derive(Debug)]
struct OfListener {
    listener: [KeyValue; 1],
    listeners: ConnectionMetrics,
    refused: AtomicU64,
}

impl ConnectionMetrics {
    pub(super) fn new(meter: &Meter) -> Self {
        let connections =
            meter.i64_up_down_counter("quorate_connections").with_description("Open connections, by listener.");
        Self {
            connections: connections.build(),
            connections_max: gauge(meter, "quorate_connections_max", "Connection limit, by listener."),
            turned_away: counter(
                meter,
                "quorate_connections_turned_away",
                "Connections that arrived while the listener was at its connection limit.",
            ),
            refused: counter(meter, "quorate_connections_refused", "Connections rejected by the per-address limit."),
            failed: counter(
                meter,
                "quorate_accept_failures",
                "Failures to accept a connection, for example because no file descriptors were left.",
            ),
            handshakes: counter(meter, "quorate_tls_handshakes", "TLS handshakes, by listener and result."),
            key_exchanges: counter(meter, "quorate_tls_key_exchanges", "TLS key exchanges, by listener and group."),
            plain: counter(
                meter,
                "quorate_plain_connections",
                "Plaintext connections from other machines, by listener.",
            ),
        }
    }

    /// The instruments of one listener.
    pub(crate) fn of(&self, listener: &'static str) -> ListenerMetrics {
        let listener = [KeyValue::new("door", listener)];
        self.connections.add(0, &listener);
        self.refused.add(0, &listener);
        self.turned_away.add(0, &listener);
        self.failed.add(0, &listener);
        self.plain.add(0, &listener);
        ListenerMetrics(Arc::new(OfListener { listener, listeners: self.clone(), refused: AtomicU64::new(0) }))
    }
}

impl ListenerMetrics {
    pub(crate) fn opened(&self) {
        self.0.listeners.connections.add(1, &self.0.listener);
    }

    pub(crate) fn closed(&self) {
        self.0.listeners.connections.add(-1, &self.0.listener);
    }

    pub(crate) fn refused(&self) {
        self.0.listeners.refused.add(1, &self.0.listener);
        self.0.refused.fetch_add(1, Relaxed);
    }

    /// Records the listener's connection limit.
    pub(crate) fn holds(&self, connections_max: usize) {
        self.0.listeners.connections_max.record(connections_max as u64, &self.0.listener);
    }

    /// Counts a connection that arrived while the listener was at its limit.
    pub(crate) fn turned_away(&self) {
        self.0.listeners.turned_away.add(1, &self.0.listener);
        self.0.refused.fetch_add(1, Relaxed);
    }

    /// Connections that this listener has refused since the start.
    pub(crate) fn refusals(&self) -> u64 {
        self.0.refused.load(Relaxed)
    }

    pub(crate) fn handshake_finished(&self, result: Handshake) {
        let result = match result {
            Handshake::Made => "made",
            Handshake::Failed => "failed",
            Handshake::Plain => "plain",
        };
        let [listener] = &self.0.listener;
        self.0.listeners.handshakes.add(1, &[listener.clone(), KeyValue::new("result", result)]);
    }

    pub(crate) fn keys_exchanged(&self, group: &'static str) {
        let [listener] = &self.0.listener;
        self.0.listeners.key_exchanges.add(1, &[listener.clone(), KeyValue::new("group", group)]);
    }

    /// Counts a permitted plaintext connection, unless it comes from loopback.
    pub(crate) fn accepted_plaintext(&self, caller: IpAddr) {
        if !caller.is_loopback() {
            self.0.listeners.plain.add(1, &self.0.listener);
        }
    }

    pub(crate) fn accept_failed(&self) {
        self.0.listeners.failed.add(1, &self.0.listener);
    }
}

impl AuditMetrics {
    pub(super) fn new(meter: &Meter) -> Self {
        let dropped = counter(meter, "quorate_audit_dropped", "Audit log entries that could not be written.");
        dropped.add(0, &[]);
        let refused = "Requests that the access policy does not grant: denied in mode on, allowed in mode trial.";
        let refused = counter(meter, "quorate_access_refused", refused);
        for mode in ["on", "trial"] {
            refused.add(0, &[KeyValue::new("mode", mode)]);
        }
        Self { dropped, refused }
    }

    /// Counts a request that the access policy does not grant. In trial mode, such a request is not refused.
    pub(crate) fn not_granted(&self, is_refused: bool) {
        self.refused.add(1, &[KeyValue::new("mode", if is_refused { "on" } else { "trial" })]);
    }

    pub(crate) fn dropped(&self) {
        self.dropped.add(1, &[]);
    }
}

impl TlsMetrics {
    pub(super) fn new(meter: &Meter) -> Self {
        let expiry = meter.f64_gauge("quorate_tls_certificate_expiry_timestamp_seconds");
        let expiry = expiry
            .with_description("Expiry time of this member's certificate, in seconds since the Unix epoch.")
            .build();
        let reloads = "Reloads of changed certificate files, by result.";
        let failing = "1 while the certificate files are rejected and the previous ones are in use, otherwise 0.";
        Self {
            expiry,
            reloads: counter(meter, "quorate_tls_reloads", reloads),
            reload_failing: gauge(meter, "quorate_tls_reload_failing", failing),
        }
    }

    pub(crate) fn reload_failing(&self, is_failing: bool) {
        self.reload_failing.record(is_failing.into(), &[]);
    }

    /// Counts a reload of changed certificate files, which were either accepted or rejected.
    pub(crate) fn reloaded(&self, is_used: bool) {
        self.reloads.add(1, &[KeyValue::new("result", if is_used { "used" } else { "refused" })]);
    }

    /// Records when the certificate presented to `shown_to` expires, in seconds since the Unix epoch.
    pub(crate) fn expires(&self, shown_to: &'static str, seconds: f64) {
        self.expiry.record(seconds, &[KeyValue::new("use", shown_to)]);
    }
}
