import java.io.File;
import java.io.FileOutputStream;
import java.security.KeyStore;
import org.bouncycastle.jce.provider.BouncyCastleProvider;

/** Writes the content of openssl.p12 with BouncyCastle, which uses indefinite lengths. See make.sh. */
public class BouncyCastle {
    static final char[] PASSWORD = "store-secret".toCharArray();

    public static void main(String[] args) throws Exception {
        var source = KeyStore.getInstance(new File("openssl.p12"), PASSWORD);
        var keys = empty();
        keys.setKeyEntry("key", source.getKey("key", PASSWORD), PASSWORD, source.getCertificateChain("key"));
        keys.store(new FileOutputStream("bouncycastle.p12"), PASSWORD);
        var trust = empty();
        trust.setCertificateEntry("ca", source.getCertificate("key"));
        trust.store(new FileOutputStream("bouncycastle-trust.p12"), PASSWORD);
    }

    static KeyStore empty() throws Exception {
        var store = KeyStore.getInstance("PKCS12", new BouncyCastleProvider());
        store.load(null, null);
        return store;
    }
}
