//! Data exchange with Redis and Valkey: success means that the data is complete and current.

mod import_export;
mod files;
mod replication;
mod servers;
mod writes;
