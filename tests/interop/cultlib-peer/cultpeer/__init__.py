"""An implementation of CultLib's public formats that shares no code with Idunn."""
