services:
  app:
    environment: [OVERRIDDEN=override]
    working_dir: !reset null
