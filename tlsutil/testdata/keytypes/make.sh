#!/bin/sh
# Creates the files in this folder. Needs OpenSSL 3.5 or later. The keys protect nothing.
set -e
valid="-not_before 20250101000000Z -not_after 21250101000000Z"
key() { name=$1; shift; openssl genpkey -quiet -out "$name.key" -algorithm "$@"; }
root() { openssl req -config /dev/null -x509 $valid -key "$1.key" -subj "/CN=$1" -addext basicConstraints=critical,CA:true -out "$1.pem"; }
sign() { # NAME CA [OPTION...]
  name=$1 ca=$2; shift 2
  openssl req -config /dev/null -x509 $valid -key "$name.key" -subj "/CN=$name" -CA "$ca.pem" -CAkey "$ca.key" \
    -addext subjectAltName=DNS:server.dc1.consul -out "$name.pem" "$@"
}
leaf() { key "$@"; sign "$1" ca; }
seed="-provparam ml-dsa.output_formats=seed-only"

key ca RSA; root ca
for curve in P-224 P-256 P-521 secp256k1; do leaf $curve EC -pkeyopt ec_paramgen_curve:$curve; done
for bits in 512 2048; do leaf rsa-$bits RSA -pkeyopt rsa_keygen_bits:$bits; done
leaf rsa-8200 RSA -pkeyopt rsa_keygen_bits:8200 -pkeyopt rsa_keygen_primes:5
leaf rsa-pss RSA-PSS
leaf ed25519 ED25519
leaf ed448 ED448
for size in 44 65 87; do leaf ml-dsa-$size ML-DSA-$size $seed; done
leaf ml-dsa-default ML-DSA-44
openssl pkey -provparam ml-dsa.output_formats=priv-only -in ml-dsa-default.key -out ml-dsa-expanded.key
openssl pkey $seed -in ml-dsa-default.key -out ml-dsa-converted.key

for name in by-sha1 by-pss by-rsa-pss-ca by-ml-dsa-ca; do cp P-256.key $name.key; done
sign by-sha1 ca -sha1
sign by-pss ca -sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest
key rsa-pss-ca RSA-PSS; root rsa-pss-ca; sign by-rsa-pss-ca rsa-pss-ca
key ml-dsa-ca ML-DSA-44 $seed; root ml-dsa-ca; sign by-ml-dsa-ca ml-dsa-ca
rm by-*.key ca.key rsa-pss-ca.key ml-dsa-ca.key
