"""The Auth service, its tokens, and the authorization of every v3 call."""
