# A plain Relet application. Replace the image, and `tasks` by the module that has your App.
image: registry.example.org/shop:1.4
graceSeconds: 120
env:
  - {name: RELET_APP, value: tasks}
