//! The web console and the JSON API of a node.
