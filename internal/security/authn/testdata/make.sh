#!/bin/sh
# Creates the key stores in this directory with OpenSSL, keytool and BouncyCastle. The keys protect nothing.
set -eu
cd "$(dirname "$0")"
rm -f ./*.pem ./*.p12 ./*.jks ./*.jceks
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
java -cp "${BCPROV:?set it to the jar of org.bouncycastle:bcprov-jdk18on}" BouncyCastle.java
$convert -destkeystore keytool.jceks -deststoretype JCEKS
openssl req -x509 -key key.pem -subj /CN=negative -set_serial -4242 -days 36500 -out negative.pem
openssl req -new -key key.pem -subj /CN=client | openssl x509 -req -CA negative.pem -CAkey key.pem -set_serial 1 \
	-days 36500 -out negative-client.pem
for type in jks p12; do
	keytool -importcert -noprompt -file negative.pem -storepass store-secret -keystore negative.$type \
		-storetype "$(echo $type | sed s/p12/pkcs12/)"
done
openssl req -new -key key.pem -subj /CN=old | openssl x509 -req -sha1 -CA certificate.pem -CAkey key.pem -set_serial 2 \
	-days 36500 -out sha1.pem
