//! Tests of the front end, from Dockerfile text to plans.
