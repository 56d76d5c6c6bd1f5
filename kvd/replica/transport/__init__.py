"""The peer protocol between members: AMP boxes over byte streams of any kind."""
