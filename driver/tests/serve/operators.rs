//! System requests, events and the status page.
