//! The limits of the proxy, with the counters that enforce them across all workers.

pub mod buffered_bytes; // enforces `max_buffered_bytes`
pub mod client_connections; // enforces `max_connections_per_client`
pub mod client_rates; // enforces `max_new_connections_per_second_per_client`
pub mod connections; // enforces `max_connections` and `max_service_connections`
pub mod descriptors; // divides the file descriptors among listeners, connections and the rest
pub mod networks; // matches addresses against `allow`, `deny` and `accept_proxy_from`
