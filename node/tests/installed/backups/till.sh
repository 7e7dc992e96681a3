#!/bin/sh
# Writes a receipt, and then the sale that names it, for ever. A sale is two rows in one transaction.
while sleep 0.1; do
  receipt=$(date +%s%N)
  echo "$receipt" >"/uploads/$receipt" && sync "/uploads/$receipt" /uploads &&
    psql --quiet --command "create table if not exists sales (receipt text, amount int, at timestamptz default now());
      insert into sales values ('$receipt', 7), ('$receipt', -7)" 2>/dev/null
done
