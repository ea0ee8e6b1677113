import java.io.ByteArrayInputStream;
import java.security.GeneralSecurityException;
import java.security.cert.*;
import java.util.*;
import javax.net.ssl.*;

/**
 * Reads lines of "SECONDS CHAIN ROOTS" (PEM in base 64). Prints for each why Java rejects the chain, or nothing. It asks the trust
 * manager of TLS, for a server and for a client. Then it validates the whole chain as one path, as java-spiffe does.
 */
public class Verify {
    static X509Certificate[] read(String text) throws CertificateException {
        var bytes = new ByteArrayInputStream(Base64.getDecoder().decode(text));
        return CertificateFactory.getInstance("X.509").generateCertificates(bytes).toArray(X509Certificate[]::new);
    }

    public static void main(String[] arguments) {
        for (var lines = new Scanner(System.in); lines.hasNextLine(); System.out.println()) {
            var words = lines.nextLine().split(" ");
            try {
                var anchors = new LinkedHashSet<TrustAnchor>();
                for (var root : read(words[2])) anchors.add(new TrustAnchor(root, null));
                var parameters = new PKIXBuilderParameters(anchors, null);
                parameters.setRevocationEnabled(false);
                parameters.setDate(new Date(1000 * Long.parseLong(words[0])));
                var chain = read(words[1]);

                var factory = TrustManagerFactory.getInstance("PKIX");
                factory.init(new CertPathTrustManagerParameters(parameters));
                var manager = (X509TrustManager) factory.getTrustManagers()[0];
                manager.checkServerTrusted(chain, "UNKNOWN"); // the key exchange of TLS 1.3
                manager.checkClientTrusted(chain, "EC");

                var path = CertificateFactory.getInstance("X.509").generateCertPath(List.of(chain));
                CertPathValidator.getInstance("PKIX").validate(path, parameters);
            } catch (GeneralSecurityException | RuntimeException error) {
                System.out.print(error.toString().replace('\n', ' '));
            }
        }
    }
}
