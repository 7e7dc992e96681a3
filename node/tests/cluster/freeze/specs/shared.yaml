description: Keeps a workspace while it waits for an approval
workspace: true
steps:
  write: echo kept >file
  gate: {approve: ""}
  read: cat file
