//! Data exchange with Redis and Valkey: success means that the data is complete and current.

mod copies;
mod files;
mod replication;
mod servers;
mod writes;
