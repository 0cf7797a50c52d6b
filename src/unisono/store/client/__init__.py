"""What an application holds: sessions, object handles, locks and connections to members."""
