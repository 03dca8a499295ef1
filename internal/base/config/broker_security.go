package config

const (
	oauthPackage = "org.apache.kafka.common.security.oauthbearer."

	// The classes of Kafka whose behaviour Stele has built in.
	JWTValidatorHandler       = oauthPackage + "OAuthBearerValidatorCallbackHandler"
	JWTLoginHandler           = oauthPackage + "OAuthBearerLoginCallbackHandler"
	UnsecuredValidatorHandler = oauthPackage + "internals.unsecured.OAuthBearerUnsecuredValidatorCallbackHandler"
	UnsecuredLoginHandler     = oauthPackage + "internals.unsecured.OAuthBearerUnsecuredLoginCallbackHandler"
	// Kafka 3.1 to 3.9 also have the signed handlers under these names.
	OldJWTValidatorHandler = oauthPackage + "secured.OAuthBearerValidatorCallbackHandler"
	OldJWTLoginHandler     = oauthPackage + "secured.OAuthBearerLoginCallbackHandler"
	FileJWTRetriever       = oauthPackage + "FileJwtRetriever"
	clientJWTRetriever     = oauthPackage + "ClientCredentialsJwtRetriever"
	defaultJWTRetriever    = oauthPackage + "DefaultJwtRetriever"
	plainServerHandler     = "org.apache.kafka.common.security.plain.internals.PlainServerCallbackHandler"
	scramServerHandler     = "org.apache.kafka.common.security.scram.internals.ScramServerCallbackHandler"
)

var (
	tokenRenewal  = Support{Tuning, "Stele obtains a new token or ticket when a connection needs one"}
	javaCrypto    = Support{Tuning, "it selects a part of Java's cryptography"}
	unusedScopes  = Support{Inactive, "authorization uses the principal and never the scopes of a token"}
	jwtAssertions = unsupported("the JWT bearer grant and client assertions are not supported; use client " +
		"credentials, or a file: URL in sasl.oauthbearer.token.endpoint.url")
	storeTypes = anyCase("JKS", "PKCS12", "PEM")
)

// convertStore is the remedy for the formats that only Java reads, such as JCEKS and BCFKS.
const convertStore = "convert a store of another type with `keytool -importkeystore -deststoretype PKCS12`"

// authenticationDefs are the settings that TLS and SASL share.
var authenticationDefs = []Def{
	{Name: "connection.authentication.timeout.ms", Type: Int, Default: new("30000"), Check: atLeast(1), Doc: "Stele only: time for a new connection to complete the TLS handshake and SASL authentication."},
	{Name: "connection.failed.authentication.delay.ms", Type: Int, Default: new("100"), Check: atLeast(0), Doc: "Delay before the response to a failed SASL authentication."},
	{Name: "http.security.protocol", Type: String, Default: new("PLAINTEXT"), Check: oneOf("PLAINTEXT", "SSL"), Doc: "Stele only: SSL serves http.listen and schema.registry.listen over TLS, with the ssl.* settings and their overrides under the prefix listener.name.http."},
	{Name: "java.security.auth.login.config", Type: String, Doc: "Stele only: JAAS file, used where sasl.jaas.config is not set. Defaults to the system property of that name in KAFKA_OPTS."},
	{Name: "java.security.krb5.conf", Type: String, Default: new("/etc/krb5.conf"), Doc: "Stele only: Kerberos configuration file. Defaults to the system property of that name in KAFKA_OPTS."},
	{Name: "principal.builder.class", Type: Class, Default: new("org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder"), Scope: PerBroker, Support: javaPlugin, Doc: "Class that builds principals. Only the default is supported."},
	{Name: "security.inter.broker.protocol", Type: String, Default: new("PLAINTEXT"), Check: oneOf("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"), Doc: "Security protocol between brokers if inter.broker.listener.name is not set."},
	{Name: "security.providers", Type: String, Support: javaCrypto, Doc: "Java security providers."},
}

// tlsDefs are the TLS settings. Each may have a listener prefix.
var tlsDefs = []Def{
	{Name: "ssl.allow.dn.changes", Type: Boolean, Default: new("false"), Doc: "Allow a reloaded certificate to have another subject."},
	{Name: "ssl.allow.san.changes", Type: Boolean, Default: new("false"), Doc: "Allow a reloaded certificate to lack subject alternative names that the previous one had."},
	{Name: "ssl.cipher.suites", Type: List, Default: new(""), Scope: PerBroker, Doc: "Enabled cipher suites; empty for those with ECDHE and AEAD. Without TLS_AES_128_GCM_SHA256, most peers are limited to TLS 1.2."},
	{Name: "ssl.client.auth", Type: String, Default: new("none"), Check: anyCase("required", "requested", "none"), Scope: PerBroker, Doc: "Whether clients must present a certificate. On SASL_SSL and HTTP listeners it applies only with the listener prefix."},
	{Name: "ssl.enabled.protocols", Type: List, Default: new("TLSv1.2,TLSv1.3"), Scope: PerBroker, Doc: "Enabled TLS versions. Versions before TLSv1.2 are never enabled."},
	{Name: "ssl.endpoint.identification.algorithm", Type: String, Default: new("https"), Check: anyCase("https", ""), Scope: PerBroker, Doc: "https verifies the host names of the nodes that this node connects to; empty disables that."},
	{Name: "ssl.engine.factory.class", Type: Class, Scope: PerBroker, Support: javaPlugin, Doc: "Class that creates TLS engines."},
	{Name: "ssl.key.password", Type: Password, Scope: PerBroker, Doc: "Password of the private key in a JKS or PEM key store."},
	{Name: "ssl.keymanager.algorithm", Type: String, Default: new("SunX509"), Scope: PerBroker, Support: javaCrypto, Doc: "Java key manager."},
	{Name: "ssl.keystore.certificate.chain", Type: Password, Scope: PerBroker, Doc: "Certificate chain in PEM form, instead of ssl.keystore.location."},
	{Name: "ssl.keystore.key", Type: Password, Scope: PerBroker, Doc: "Private key in PEM form, instead of ssl.keystore.location."},
	{Name: "ssl.keystore.location", Type: String, Scope: PerBroker, Doc: "File with the private key and certificate chain. It is reloaded when it changes. A PEM file NAME.crt may have its key in NAME.key."},
	{Name: "ssl.keystore.password", Type: Password, Scope: PerBroker, Doc: "Password of a JKS or PKCS12 key store."},
	{Name: "ssl.keystore.type", Type: String, Default: new("JKS"), Check: storeTypes, Remedy: convertStore, Scope: PerBroker, Doc: "Format of the key store file. As in Java, JKS and PKCS12 each read both formats."},
	{Name: "ssl.principal.mapping.rules", Type: String, Default: new("DEFAULT"), Doc: "Rules that map certificate subjects to user names."},
	{Name: "ssl.protocol", Type: String, Default: new("TLSv1.3"), Scope: PerBroker, Support: Support{Tuning, "ssl.enabled.protocols selects the TLS versions"}, Doc: "Java TLS context."},
	{Name: "ssl.provider", Type: String, Scope: PerBroker, Support: javaCrypto, Doc: "Java TLS provider."},
	{Name: "ssl.secure.random.implementation", Type: String, Scope: PerBroker, Support: javaCrypto, Doc: "Java source of randomness."},
	{Name: "ssl.trustmanager.algorithm", Type: String, Default: new("PKIX"), Scope: PerBroker, Support: javaCrypto, Doc: "Java trust manager."},
	{Name: "ssl.truststore.certificates", Type: Password, Scope: PerBroker, Doc: "Trusted certificates in PEM form, instead of ssl.truststore.location."},
	{Name: "ssl.truststore.location", Type: String, Scope: PerBroker, Doc: "File with trusted certificates; without any, those of -Djavax.net.ssl.trustStore in KAFKA_OPTS, or else of the operating system. It is reloaded when it changes."},
	{Name: "ssl.truststore.password", Type: Password, Scope: PerBroker, Doc: "Password of a JKS or PKCS12 trust store."},
	{Name: "ssl.truststore.type", Type: String, Default: new("JKS"), Check: storeTypes, Remedy: convertStore, Scope: PerBroker, Doc: "Format of the trust store file. As in Java, JKS and PKCS12 each read both formats."},
}

// saslDefs are the SASL settings. Each may have a listener prefix, and after it a mechanism prefix.
var saslDefs = []Def{
	{Name: "connections.max.reauth.ms", Type: Long, Default: new("0"), Doc: "Time after which a SASL client must re-authenticate (KIP-368); 0 for no limit besides the expiry of its token."},
	{Name: "sasl.client.callback.handler.class", Type: Class, Support: javaPlugin, Doc: "Class that supplies this node's credentials."},
	{Name: "sasl.enabled.mechanisms", Type: List, Default: new("GSSAPI"), Check: oneOf(mechanisms...), Scope: PerBroker, Doc: "SASL mechanisms offered to clients."},
	{Name: "sasl.jaas.config", Type: Password, Scope: PerBroker, Doc: "JAAS login module with this node's credentials and, for PLAIN, the users. Set it as listener.name.NAME.MECHANISM.sasl.jaas.config."},
	{Name: "sasl.kerberos.kinit.cmd", Type: String, Default: new("/usr/bin/kinit"), Scope: PerBroker, Support: tokenRenewal, Doc: "Path of kinit."},
	{Name: "sasl.kerberos.min.time.before.relogin", Type: Long, Default: new("60000"), Scope: PerBroker, Support: tokenRenewal, Doc: "Pause between Kerberos logins."},
	{Name: "sasl.kerberos.principal.to.local.rules", Type: List, Default: new("DEFAULT"), Scope: PerBroker, Doc: "Rules that map Kerberos principals to user names."},
	{Name: "sasl.kerberos.service.name", Type: String, Scope: PerBroker, Doc: "Kerberos service name of the nodes that this node connects to."},
	{Name: "sasl.kerberos.ticket.renew.jitter", Type: Double, Default: new("0.05"), Scope: PerBroker, Support: tokenRenewal, Doc: "Jitter of ticket renewal."},
	{Name: "sasl.kerberos.ticket.renew.window.factor", Type: Double, Default: new("0.8"), Scope: PerBroker, Support: tokenRenewal, Doc: "Part of a ticket's lifetime after which it is renewed."},
	{Name: "sasl.login.callback.handler.class", Type: Class, Check: builtIn(JWTLoginHandler, OldJWTLoginHandler, UnsecuredLoginHandler), Doc: "Selects how this node obtains OAUTHBEARER tokens: from the token endpoint, or unsigned."},
	{Name: "sasl.login.class", Type: Class, Support: javaPlugin, Doc: "Class that logs this node in."},
	{Name: "sasl.login.connect.timeout.ms", Type: Int, Check: atLeast(1), Doc: "Timeout for connecting to the OAuth server; 10 s if not set."},
	{Name: "sasl.login.read.timeout.ms", Type: Int, Check: atLeast(1), Doc: "Timeout for a response of the OAuth server; 10 s if not set."},
	{Name: "sasl.login.refresh.buffer.seconds", Type: Short, Default: new("300"), Scope: PerBroker, Support: tokenRenewal, Doc: "Time before expiry at which a token is renewed."},
	{Name: "sasl.login.refresh.min.period.seconds", Type: Short, Default: new("60"), Scope: PerBroker, Support: tokenRenewal, Doc: "Pause between token renewals."},
	{Name: "sasl.login.refresh.window.factor", Type: Double, Default: new("0.8"), Scope: PerBroker, Support: tokenRenewal, Doc: "Part of a token's lifetime after which it is renewed."},
	{Name: "sasl.login.refresh.window.jitter", Type: Double, Default: new("0.05"), Scope: PerBroker, Support: tokenRenewal, Doc: "Jitter of token renewal."},
	{Name: "sasl.login.retry.backoff.max.ms", Type: Long, Default: new("10000"), Support: tokenRenewal, Doc: "Longest pause between token requests."},
	{Name: "sasl.login.retry.backoff.ms", Type: Long, Default: new("100"), Support: tokenRenewal, Doc: "First pause between token requests."},
	{Name: "controller.certificate.listener.name", Type: String, Doc: "Stele only: an SSL listener with ssl.client.auth=required, whose key store and trust store also serve the nodes on the controller listener. Other clients of the controller listener log in as usual. A node connects to controllers in this way if the listener is also its inter.broker.listener.name."},
	{Name: "sasl.mechanism.controller.protocol", Type: String, Default: new("GSSAPI"), Check: oneOf(mechanisms...), Doc: "SASL mechanism for connections to controllers."},
	{Name: "sasl.mechanism.inter.broker.protocol", Type: String, Default: new("GSSAPI"), Check: oneOf(mechanisms...), Doc: "SASL mechanism between brokers."},
	{Name: "sasl.oauthbearer.allow.unverified.audience", Type: Boolean, Default: new("false"), Doc: "Accept tokens for any audience if sasl.oauthbearer.expected.audience is not set."},
	{Name: "sasl.oauthbearer.allow.unverified.issuer", Type: Boolean, Default: new("false"), Doc: "Accept tokens of any issuer if sasl.oauthbearer.expected.issuer is not set."},
	{Name: "sasl.oauthbearer.assertion.algorithm", Type: String, Default: new("RS256"), Support: jwtAssertions, Doc: "Setting of JWT assertions."},
	{Name: "sasl.oauthbearer.assertion.claim.aud", Type: String, Support: jwtAssertions, Doc: "Setting of JWT assertions."},
	{Name: "sasl.oauthbearer.assertion.claim.exp.seconds", Type: Int, Default: new("300"), Support: jwtAssertions, Doc: "Setting of JWT assertions."},
	{Name: "sasl.oauthbearer.assertion.claim.iss", Type: String, Support: jwtAssertions, Doc: "Setting of JWT assertions."},
	{Name: "sasl.oauthbearer.assertion.claim.jti.include", Type: Boolean, Default: new("false"), Support: jwtAssertions, Doc: "Setting of JWT assertions."},
	{Name: "sasl.oauthbearer.assertion.claim.nbf.seconds", Type: Int, Default: new("60"), Support: jwtAssertions, Doc: "Setting of JWT assertions."},
	{Name: "sasl.oauthbearer.assertion.claim.sub", Type: String, Support: jwtAssertions, Doc: "Setting of JWT assertions."},
	{Name: "sasl.oauthbearer.assertion.file", Type: String, Support: jwtAssertions, Doc: "Setting of JWT assertions."},
	{Name: "sasl.oauthbearer.assertion.private.key.file", Type: String, Support: jwtAssertions, Doc: "Setting of JWT assertions."},
	{Name: "sasl.oauthbearer.assertion.private.key.passphrase", Type: Password, Support: jwtAssertions, Doc: "Setting of JWT assertions."},
	{Name: "sasl.oauthbearer.assertion.template.file", Type: String, Support: jwtAssertions, Doc: "Setting of JWT assertions."},
	{Name: "sasl.oauthbearer.client.credentials.client.id", Type: String, Doc: "OAuth client ID of this node, instead of the JAAS option clientId."},
	{Name: "sasl.oauthbearer.client.credentials.client.secret", Type: Password, Doc: "OAuth client secret of this node, instead of the JAAS option clientSecret."},
	{Name: "sasl.oauthbearer.clock.skew.seconds", Type: Int, Default: new("30"), Check: atLeast(0), Doc: "Tolerance for the time claims of a token."},
	{Name: "sasl.oauthbearer.expected.audience", Type: List, Default: new(""), Doc: "A token must be issued for one of these audiences."},
	{Name: "sasl.oauthbearer.expected.issuer", Type: String, Doc: "A token must have this issuer."},
	{Name: "sasl.oauthbearer.header.urlencode", Type: Boolean, Default: new("false"), Doc: "URL-encode the OAuth client ID and secret in the Authorization header (RFC 6749, section 2.3.1). Kafka defines this setting only for clients."},
	{Name: "sasl.oauthbearer.jwks.endpoint.refresh.ms", Type: Long, Default: new("3600000"), Check: atLeast(1), Doc: "Interval between downloads of the signing keys. A token with an unknown key ID also causes one."},
	{Name: "sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms", Type: Long, Default: new("10000"), Check: atLeast(0), Doc: "Longest pause after a failed download of the signing keys."},
	{Name: "sasl.oauthbearer.jwks.endpoint.retry.backoff.ms", Type: Long, Default: new("100"), Check: atLeast(0), Doc: "First pause after a failed download of the signing keys; it doubles with each failure."},
	{Name: "sasl.oauthbearer.jwks.endpoint.url", Type: String, Doc: "https, http or file URL of the keys that sign tokens (JWKS)."},
	{Name: "sasl.oauthbearer.jwt.retriever.class", Type: Class, Default: new(defaultJWTRetriever), Check: builtIn(defaultJWTRetriever, clientJWTRetriever, FileJWTRetriever), Support: Support{Tuning, "the scheme of sasl.oauthbearer.token.endpoint.url selects how tokens are obtained"}, Doc: "Class that obtains tokens."},
	{Name: "sasl.oauthbearer.jwt.validator.class", Type: Class, Default: new(oauthPackage + "DefaultJwtValidator"), Check: builtIn(oauthPackage+"DefaultJwtValidator", oauthPackage+"BrokerJwtValidator", oauthPackage+"ClientJwtValidator"), Support: Support{Tuning, "tokens are always verified with the keys of sasl.oauthbearer.jwks.endpoint.url"}, Doc: "Class that validates tokens."},
	{Name: "sasl.oauthbearer.scope", Type: String, Doc: "Scope that this node requests, instead of the JAAS option scope."},
	{Name: "sasl.oauthbearer.scope.claim.name", Type: String, Default: new("scope"), Support: unusedScopes, Doc: "Claim that holds the scopes."},
	{Name: "sasl.oauthbearer.sub.claim.name", Type: String, Default: new("sub"), Check: notEmpty, Doc: "Claim that holds the user name."},
	{Name: "sasl.oauthbearer.token.endpoint.url", Type: String, Doc: "https or http URL at which this node obtains tokens with its client credentials, or file URL of a token."},
	{Name: "sasl.server.callback.handler.class", Type: Class, Check: builtIn(JWTValidatorHandler, OldJWTValidatorHandler, UnsecuredValidatorHandler, plainServerHandler, scramServerHandler), Doc: "Selects how OAUTHBEARER tokens are validated: by their signature, or not at all."},
	{Name: "sasl.server.max.receive.size", Type: Int, Default: new("524288"), Check: atLeast(1), Doc: "Largest SASL message accepted from a client, in bytes."},
}
