//! Runs the leader and the state machine in virtual time.
