#!/bin/sh
# Creates the key stores in this directory with OpenSSL and keytool. The keys protect nothing.
set -eu
cd "$(dirname "$0")"
rm -f ./*.pem ./*.p12 ./*.jks
subject='/DC=com/DC=example/C=DE/ST=Bayern/O=Müller\, Söhne \+ Co/OU=a+OU=b/CN=#1 "broker" <x=y>;/emailAddress=ops@example.com'
openssl req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out certificate.pem -days 36500 -utf8 -subj "$subject"
openssl rsa -in key.pem -traditional -out key-pkcs1.pem
openssl rsa -in key.pem -traditional -aes128 -passout pass:key-secret -out key-legacy.pem
openssl pkcs8 -topk8 -in key.pem -passout pass:key-secret -v2 aes-256-cbc -out key-aes.pem
openssl pkcs8 -topk8 -in key.pem -passout pass:key-secret -v1 PBE-SHA1-3DES -out key-3des.pem
openssl pkcs12 -export -inkey key.pem -in certificate.pem -name key -passout pass:store-secret -out openssl.p12
convert="keytool -importkeystore -srckeystore openssl.p12 -srcstorepass store-secret -deststorepass store-secret"
$convert -destkeystore keytool.jks -deststoretype JKS -srcalias key -destkeypass key-secret
$convert -destkeystore keytool.p12 -deststoretype PKCS12
add="keytool -importcert -noprompt -alias ca -file certificate.pem -storepass store-secret"
$add -keystore keytool.p12 # Kafka's documentation adds the CA to the key store
$add -keystore trust.jks -storetype JKS
$add -keystore trust.p12 -storetype PKCS12
second="keytool -genkeypair -alias second -keyalg EC -dname CN=second -validity 36500 -storepass store-secret"
cp openssl.p12 two-keys.p12 && $second -keystore two-keys.p12
cp keytool.p12 two-keys-and-ca.p12 && $second -keystore two-keys-and-ca.p12
