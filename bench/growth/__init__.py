"""What the store costs, and whether it keeps serving, when it is large, crowded or slowed down."""
