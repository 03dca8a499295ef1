<?xml version="1.0" encoding="UTF-8"?>
<!-- An OpenID Connect server, which issues the tokens of the OAUTHBEARER tests. test/harness/reference/kafka.sh resolves it as
     it does its own pom.xml, when STELE_REFERENCE_POM says so. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>stele.test</groupId>
  <artifactId>oidc</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <dependencies>
    <dependency>
      <groupId>no.nav.security</groupId>
      <artifactId>mock-oauth2-server</artifactId>
      <version>6.0.2</version>
    </dependency>
  </dependencies>
  <build>
    <plugins>
      <plugin>
        <groupId>org.apache.maven.plugins</groupId>
        <artifactId>maven-dependency-plugin</artifactId>
        <version>3.11.0</version>
      </plugin>
    </plugins>
  </build>
</project>
