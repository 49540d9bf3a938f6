//! Tests the Grafana dashboard in the manual.

mod long;
