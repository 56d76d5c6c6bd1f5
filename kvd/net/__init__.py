"""Network protocols and listeners, independent of Raft and the stores."""
