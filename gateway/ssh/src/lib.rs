//! An SSH server that reaches a sandbox through the sandbox API.
