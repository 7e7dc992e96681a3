#!/bin/sh
# The test of examples/ci. It fails if the database is not new.
set -eu
sum=$(psql "$DATABASE_URL" -qtA -c 'create table t (n int); insert into t values (2), (3); select sum(n) from t')
echo "<testsuite name=\"sum $sum\"/>" >report.xml
