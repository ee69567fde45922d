"""Workers in Node and Go that run jobs over HTTP."""
