args: {word: }
steps:
  say: echo "the child got $word"
