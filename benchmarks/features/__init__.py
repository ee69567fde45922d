"""The benchmark of what each feature and each interface costs."""
