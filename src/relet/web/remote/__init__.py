"""Remote workers: programs in any language that claim and settle jobs over HTTP."""
