//! The parameters of a benchmark, and their validation. Pure.

use std::time::Duration;

use boss_proto::limits::{OBJECT_BYTES_MAX, STREAMS_PER_CONNECTION_MAX};

/// With more clients, the benchmark would measure the scheduler of the client's machine.
const CLIENTS_MAX: usize = 20_000;
/// Each connection costs a TLS handshake and a socket on the client's machine.
const CONNECTIONS_MAX: usize = 1_024;
/// Key names have eight digits, and Boss is not designed for more objects than this.
const KEYS_MAX: u64 = 2_000_000;
/// The space that an object needs in addition to its value.
const ENVELOPE_BYTES: usize = 1_024;
/// A shorter run would mostly measure its own startup.
const DURATION_MIN: Duration = Duration::from_millis(100);

/// The condition that ends a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stop {
    /// After this time.
    After(Duration),
    /// After this many operations of all clients together.
    Total(u64),
}

/// The load of one run.
#[derive(Debug, Clone, PartialEq)]
pub struct Plan {
    /// The number of clients, each with one request in flight.
    pub clients: usize,
    /// The number of connections that the clients share.
    pub connections: usize,
    /// The size of each written value, in bytes.
    pub value_bytes: usize,
    /// The number of distinct keys.
    pub keys: u64,
    /// The condition that ends the run.
    pub stop: Stop,
    /// Operations per second of all clients together; as many as possible when `None`.
    pub rate: Option<f64>,
}

/// An invalid plan, with the option to change.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("--{option} {problem}")]
pub struct InvalidPlan {
    /// The name of the command-line option.
    pub option: &'static str,
    /// The problem and the allowed values.
    pub problem: String,
}

impl Plan {
    /// Rejects a plan that cannot work or whose results would be misleading.
    pub fn check(&self) -> Result<(), InvalidPlan> {
        let check_range = |option, value: u64, min: u64, max: u64| {
            let problem = format!("is {value}; it must be between {min} and {max}");
            if (min..=max).contains(&value) { Ok(()) } else { Err(InvalidPlan { option, problem }) }
        };
        check_range("clients", self.clients as u64, 1, CLIENTS_MAX as u64)?;
        check_range(
            "connections",
            self.connections as u64,
            1,
            self.clients.min(CONNECTIONS_MAX) as u64,
        )?;
        check_range("keys", self.keys, 1, KEYS_MAX)?;
        check_range(
            "value-size",
            self.value_bytes as u64,
            0,
            (OBJECT_BYTES_MAX - ENVELOPE_BYTES) as u64,
        )?;
        let streams = self.clients.div_ceil(self.connections);
        if streams > STREAMS_PER_CONNECTION_MAX as usize {
            let needed = self.clients.div_ceil(STREAMS_PER_CONNECTION_MAX as usize);
            let problem =
                format!("results in {streams} clients per connection; use at least {needed}");
            return Err(InvalidPlan { option: "connections", problem });
        }
        self.check_stop()
    }

    fn check_stop(&self) -> Result<(), InvalidPlan> {
        match self.stop {
            Stop::After(duration) if duration < DURATION_MIN => {
                let problem = format!("is {duration:?}; at least {DURATION_MIN:?} is needed");
                return Err(InvalidPlan { option: "duration", problem });
            }
            Stop::Total(0) => {
                return Err(InvalidPlan {
                    option: "total",
                    problem: "is 0; nothing would be measured".to_owned(),
                });
            }
            _ => {}
        }
        match self.rate {
            Some(rate) if !rate.is_finite() || rate <= 0.0 => Err(InvalidPlan {
                option: "rate",
                problem: format!("is {rate}; use a number above 0"),
            }),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan() -> Plan {
        Plan {
            clients: 64,
            connections: 8,
            value_bytes: 256,
            keys: 1_000,
            stop: Stop::After(Duration::from_secs(1)),
            rate: None,
        }
    }

    #[test]
    fn sensible_plans_pass() {
        plan().check().unwrap();
        Plan { clients: 1, connections: 1, stop: Stop::Total(1), rate: Some(0.5), ..plan() }
            .check()
            .unwrap();
        Plan { clients: CLIENTS_MAX, connections: CONNECTIONS_MAX, keys: KEYS_MAX, ..plan() }
            .check()
            .unwrap();
    }

    #[test]
    fn each_invalid_value_is_rejected_with_the_name_of_its_option() {
        let rejected_option = |plan: Plan| plan.check().unwrap_err().option;
        assert_eq!(rejected_option(Plan { clients: 0, ..plan() }), "clients");
        assert_eq!(rejected_option(Plan { clients: CLIENTS_MAX + 1, ..plan() }), "clients");
        assert_eq!(rejected_option(Plan { connections: 0, ..plan() }), "connections");
        assert_eq!(rejected_option(Plan { connections: 65, ..plan() }), "connections");
        assert_eq!(
            rejected_option(Plan { clients: 1_025, connections: 1, ..plan() }),
            "connections"
        );
        assert_eq!(rejected_option(Plan { keys: 0, ..plan() }), "keys");
        assert_eq!(rejected_option(Plan { keys: KEYS_MAX + 1, ..plan() }), "keys");
        assert_eq!(rejected_option(Plan { value_bytes: OBJECT_BYTES_MAX, ..plan() }), "value-size");
        assert_eq!(rejected_option(Plan { stop: Stop::Total(0), ..plan() }), "total");
        assert_eq!(
            rejected_option(Plan { stop: Stop::After(Duration::ZERO), ..plan() }),
            "duration"
        );
        for rate in [0.0, -1.0, f64::NAN, f64::INFINITY] {
            assert_eq!(rejected_option(Plan { rate: Some(rate), ..plan() }), "rate");
        }
    }
}
