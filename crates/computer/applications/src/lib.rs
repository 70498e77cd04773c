//! Application roots and the components that they render.
