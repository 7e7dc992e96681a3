//! Both ends of the peer protocol on loopback, with a service for tests.

mod ends;

mod calls;
mod damage;
mod introductions;
mod joining;
mod older_programs;
mod slow_links;
