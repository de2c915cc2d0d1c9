module cribwork/benches/peers/relay

go 1.25
