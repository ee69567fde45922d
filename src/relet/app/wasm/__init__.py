"""WebAssembly modules as the bodies of tasks. Needs the extra `relet[wasm]`."""
