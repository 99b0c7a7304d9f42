//! Data exchange with Redis and Valkey: success means that the data is complete and current.

mod files;
mod import_export;
mod replication;
mod servers;
mod writes;
