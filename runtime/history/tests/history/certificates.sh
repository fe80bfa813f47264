# Creates the keys and certificates for libpq.rs in the current directory.
set -eu

key="-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
is_ca='basicConstraints=critical,CA:TRUE'

# self_signed NAME COMMON_NAME [OPTION...]
self_signed() {
    name=$1 common_name=$2
    shift 2
    openssl req -x509 $key -days 2 -subj "/CN=$common_name" -keyout "$name.key" -out "$name.crt" "$@"
}

# issue NAME COMMON_NAME ISSUER [EXTENSIONS]. Without extensions, OpenSSL 3.0 writes X.509 v1.
issue() {
    openssl req -new $key -subj "/CN=$2" -keyout "$1.key" -out request
    printf '%b\n' "${4-}" >extensions
    openssl x509 -req -in request -CA "$3.crt" -CAkey "$3.key" -CAcreateserial -days 2 \
        ${4+-extfile extensions} -out "$1.crt"
}

self_signed ca ca
# The same name as the real CA, so that only the signature tells them apart.
self_signed other ca
issue modern ignored.test ca 'subjectAltName=DNS:localhost,DNS:*.db.test\nbasicConstraints=CA:FALSE'

# The three recipes in PostgreSQL's manual.
key="-newkey rsa:2048 -nodes" self_signed self localhost
key="-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
issue v1 localhost ca
issue intermediate intermediate ca "$is_ca"
issue chained localhost intermediate
cat intermediate.crt >>chained.crt

self_signed pinned localhost -addext basicConstraints=CA:FALSE
issue by-pinned localhost pinned
issue by-leaf localhost modern
cat modern.crt >>by-leaf.crt
self_signed constrained constrained -addext 'nameConstraints=critical,permitted;DNS:db.test'
issue outside other.test constrained
issue for-clients localhost ca 'extendedKeyUsage=clientAuth'

issue client dtask ca
openssl pkcs8 -topk8 -in client.key -passout pass:key-phrase -out encrypted.key

printf '%s\n' '[ca]' default_ca=own '[any]' commonName=supplied '[own]' policy=any database=index \
    crlnumber=number default_md=sha256 new_certs_dir=. serial=ca.srl unique_subject=no >ca.cnf
: >index
echo 01 >number
ca="openssl ca -config ca.cnf -cert ca.crt -keyfile ca.key"
$ca -gencrl -crldays 2 -out empty.crl
$ca -revoke v1.crt
$ca -gencrl -crldays 2 -out revoked.crl
openssl req -new $key -subj /CN=localhost -keyout expired.key -out request
$ca -batch -notext -in request -startdate 200101000000Z -enddate 200102000000Z -out expired.crt

echo '*:*:*:dtask:s3cret/word' >passwords
cp passwords public-passwords
chmod 600 passwords ./*.key
chmod 644 public-passwords
mkdir -p home/.postgresql
cp other.crt home/.postgresql/root.crt
