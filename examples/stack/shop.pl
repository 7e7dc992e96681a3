# A tiny shop. `web` stores orders in PostgreSQL and queues them in Redis, and `worker` ships them.
#
#   GET /           needs no other service
#   POST /orders    responds with the id of the new order
#   GET /orders     lists the orders
use strict;
use warnings;
use IO::Socket::INET;

$| = 1;
# Process 1 of a container ignores the signals that it does not handle. This image stops it with SIGINT.
$SIG{TERM} = $SIG{INT} = sub { exit };
$ENV{PGPASSWORD} = `cat /run/secrets/db_password`;

sub sql {
    open my $psql, '-|', 'psql', '-XAtqc', @_ or die "cannot run psql: $!\n";
    my $rows = join '', <$psql>;
    close $psql or die "the database is unavailable\n";
    return $rows;
}

# Returns the whole reply to one command.
sub redis {
    my $redis = IO::Socket::INET->new('queue:6379') or die "the queue is unavailable\n";
    print $redis "@_\r\nQUIT\r\n";
    return join('', <$redis>) || die "the queue is unavailable\n";
}

sub respond {
    my ($request) = @_;
    return sql('select id, shipped from orders order by id') if $request =~ m{^GET /orders };
    return "hello\n" unless $request =~ m{^POST /orders };
    my $id = int sql('insert into orders default values returning id');
    redis("RPUSH orders $id");
    return "$id\n";
}

sub web {
    my $listener = IO::Socket::INET->new(LocalPort => 8080, Listen => 128, ReuseAddr => 1) or die "$!\n";
    local $SIG{CHLD} = 'IGNORE';
    while (my $caller = $listener->accept) {
        next if fork;
        local $SIG{CHLD} = 'DEFAULT';
        my $request = do { local $/ = "\r\n\r\n"; <$caller> } // exit;
        my $body = eval { respond($request) };
        my $status = defined $body ? '200 OK' : '503 Service Unavailable';
        $body //= $@;
        printf $caller "HTTP/1.0 %s\r\nContent-Length: %d\r\n\r\n%s", $status, length $body, $body;
        exit;
    }
}

sub worker {
    while (1) {
        eval {
            if (my ($id) = redis('BLPOP orders 1') =~ /^(\d+)\r$/m) {
                sql("update orders set shipped = true where id = $id");
                print "shipped order $id\n";
            }
            1;
        } or warn($@), sleep 1;
    }
}

sub migrate {
    sql('create table if not exists orders (id serial primary key, shipped boolean not null default false)');
}

my %commands = (web => \&web, worker => \&worker, migrate => \&migrate);
$commands{ $ARGV[0] }->();
